#!/usr/bin/env bash
# Tests the packaged provider with OpenTofu, a node and PostgreSQL. Usage: test.sh REVOLVE_BIN [PYTEST_ARGUMENTS]
set -euo pipefail
REVOLVE_BIN=$(realpath "$(command -v "${1:-revolve}")")
: "${REVOLVE_TEST_TOFU:?run \`cargo xtask test terraform\`}"
cd "$(dirname "${BASH_SOURCE[0]}")"
PROVIDER_DIST=$(mktemp -d)
trap 'rm -rf "$PROVIDER_DIST"' EXIT
export REVOLVE_BIN PROVIDER_DIST PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$PWD/../../clients/scenarios

TF_CLI_CONFIG_FILE=/dev/null "$REVOLVE_TEST_TOFU" fmt -check -diff tests
./package.sh "$PROVIDER_DIST"
"$REVOLVE_TEST_CLIENT_PYTHON" -m pytest --quiet --tb=short -p no:cacheprovider -o tmp_path_retention_policy=failed tests "${@:2}" |
    tee "$PROVIDER_DIST/output.txt"
echo "test result: ok. $(sed -n 's/ passed.*//p' "$PROVIDER_DIST/output.txt") passed; 0 failed"
