#!/usr/bin/env bash
# Runs the scenarios that README.md describes. Usage: test.sh REVOLVE_BIN [PYTEST_ARGUMENTS]
set -euo pipefail
REVOLVE_BIN=$(realpath "$(command -v "${1:-revolve}")")
export REVOLVE_BIN PYTHONDONTWRITEBYTECODE=1
python=${REVOLVE_TEST_CLIENT_PYTHON:?run \`cargo xtask test clients\`}
cd "$(dirname "${BASH_SOURCE[0]}")"
output=$(mktemp)
trap 'rm "$output"' EXIT

"$python" -m ruff format --quiet --no-cache --check
"$python" -m ruff check --quiet --no-cache
"$python" -m pytest . "${@:2}" | tee "$output"
echo "test result: ok. $(sed -n 's/ passed.*//p' "$output") passed; 0 failed"
