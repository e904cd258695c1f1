#!/usr/bin/env bash
# Runs the linters, the type check and the unit tests, with the tools that the TypeScript client pins.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
client=../../clients/typescript
[[ -d $client/node_modules ]] || npm ci --prefix "$client" --no-audit --no-fund

"$client/node_modules/.bin/biome" ci --error-on-warnings
"$client/node_modules/.bin/tsc"
"${REVOLVE_TEST_CLIENT_PYTHON:?run \`cargo xtask test sdk\`}" -m ruff format --quiet --no-cache --check tests
"$REVOLVE_TEST_CLIENT_PYTHON" -m ruff check --quiet --no-cache tests
if ! output=$(node --test --test-reporter tap tests/unit.test.mjs); then
    echo "$output"
    exit 1
fi
echo "test result: ok. $(sed -n 's/^# pass //p' <<<"$output") passed; 0 failed"
