#!/usr/bin/env bash
# Packs a program, then installs and runs the packages as their users do. `cargo xtask test packages` prepares and runs this,
# as root. Usage: test.sh PROGRAM [ARGUMENTS OF PYTEST]
set -euo pipefail
program=$(realpath "${1:?usage: test.sh PROGRAM}")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

environment=$(dirname "$(dirname "${REVOLVE_TEST_PACKAGE_PYTHON:?run \`cargo xtask test packages\`}")")
export PATH=$environment/bin:$PATH:/usr/sbin PYTHONDONTWRITEBYTECODE=1
export RUFF_CACHE_DIR=$environment/ruff MYPY_CACHE_DIR=$environment/mypy
settings=deploy/package/pyproject.toml
ruff format --quiet --check --config $settings deploy/package tests/packages
ruff check --quiet --config $settings deploy/package tests/packages
mypy --config-file $settings deploy/package tests/packages

# Not under TMPDIR: podman's sockets need a short path.
work=$(mktemp --directory /tmp/revolve-XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
# The symbols of a test build would double the time of every copy.
strip -o "$work/revolve" "$program"
python deploy/package/pack.py --quick "$work/revolve" --out "$work/dist"

# The containers reach nothing but each other, and their processes, mounts and ports end with the tests.
apart=(unshare --net --pid --kill-child --mount-proc catatonit --)
# The Compose file is upgraded from the last release.
REVOLVE_TEST_PREVIOUS=$(printf '%s
' "$REVOLVE_TEST_RELEASE_BINARIES"/*/revolve | sort --version-sort | tail -1)
export REVOLVE_TEST_WORK=$work REVOLVE_TEST_PREVIOUS PYTHONPATH=$PWD/deploy/package
"${apart[@]}" pytest --quiet --tb=short -c $settings --rootdir tests/packages --basetemp "$work/tests" tests/packages "$@" |
  tee "$work/output.txt"

# As `cargo xtask test` counts.
echo "test result: ok. $(tail -1 "$work/output.txt" | grep -oP '\d+(?= passed)') passed; 0 failed"
