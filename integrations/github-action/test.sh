#!/usr/bin/env bash
# Runs the packaged action with act, a cluster and PostgreSQL. Usage: test.sh REVOLVE_BIN [PYTEST_ARGUMENTS]
set -euo pipefail
REVOLVE_BIN=$(realpath "$(command -v "${1:-revolve}")")
: "${REVOLVE_TEST_ACT:?run \`cargo xtask test github-action\`}"
cd "$(dirname "${BASH_SOURCE[0]}")"
dist=$(mktemp -d)
trap 'rm -rf "$dist"' EXIT
ACTION_ARCHIVE=$(./package.sh "$dist")
export REVOLVE_BIN ACTION_ARCHIVE PYTHONDONTWRITEBYTECODE=1

"$REVOLVE_TEST_CLIENT_PYTHON" -m pytest tests "${@:2}" | tee "$dist/output.txt"
echo "test result: ok. $(sed -n 's/ passed.*//p' "$dist/output.txt") passed; 0 failed"
