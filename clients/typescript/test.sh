#!/usr/bin/env bash
# Lints and packs the client, then tests the installed package. The argument is the `revolve` binary for the test
# cluster, and defaults to the one on PATH. Needs Node 26 or newer.
set -euo pipefail
export REVOLVE_BIN=${1:-revolve}
cd "$(dirname "${BASH_SOURCE[0]}")"

if ! cmp -s package-lock.json node_modules/installed.json; then
  npm ci --no-audit --no-fund
  cp package-lock.json node_modules/installed.json
fi
rm -rf dist build
npm run --silent build
npm run --silent check
# The dashboard's scripts are checked with the same tools. They are served as one bundle, so a function may be used in another file.
assets=../../crates/dashboard/src/assets
npx biome lint --error-on-warnings --skip=correctness/noUnusedVariables "$assets"/*.js
npx tsc --project "$assets"
npx tsc --project tsconfig.test.json
npm pack --silent --pack-destination build >/dev/null
# Without their own package.json, the tests would import the checkout instead of the packed client.
echo '{ "private": true, "type": "module" }' >build/package.json
mkdir -p build/node_modules/revolve-client
tar -xzf build/revolve-client-*.tgz --strip-components 1 -C build/node_modules/revolve-client
# Force the exit, because a failed test may leave a handle open.
node --test --test-force-exit --test-reporter spec build/*.test.js | tee build/output.txt
# Print the summary in the format that `cargo xtask test` parses.
echo "test result: ok. $(sed -n 's/^ℹ pass //p' build/output.txt) passed; 0 failed"
