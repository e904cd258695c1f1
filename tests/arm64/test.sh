#!/usr/bin/env bash
# Runs the slim build for arm64 under QEMU, beside a program for this host. `cargo xtask test arm64` prepares and runs this,
# as root. Usage: test.sh PROGRAM [ARGUMENTS OF PYTEST]
set -euo pipefail
REVOLVE_TEST_NATIVE=$(realpath "${1:?usage: test.sh PROGRAM}")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

environment=$(dirname "$(dirname "${REVOLVE_TEST_PACKAGE_PYTHON:?run \`cargo xtask test arm64\`}")")
export PATH=$environment/bin:$PATH:/usr/sbin PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$PWD/deploy/package REVOLVE_TEST_NATIVE
export RUFF_CACHE_DIR=$environment/ruff MYPY_CACHE_DIR=$environment/mypy
settings=deploy/package/pyproject.toml
ruff format --quiet --check --config $settings deploy/package tests/arm64
ruff check --quiet --config $settings deploy/package tests/arm64
mypy --config-file $settings deploy/package tests/arm64

# Not under TMPDIR: podman's sockets need a short path.
work=$(mktemp --directory /tmp/revolve-XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
unshare --net sh -c 'ip link set lo up && exec "$@"' sh \
  pytest --quiet --tb=short -c $settings --rootdir tests/arm64 --basetemp "$work/t" tests/arm64 "$@" | tee "$work/output.txt"

# As `cargo xtask test` counts.
echo "test result: ok. $(tail -1 "$work/output.txt" | grep -oP '\d+(?= passed)') passed; 0 failed"
