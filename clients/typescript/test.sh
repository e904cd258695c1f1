#!/usr/bin/env bash
# Checks, packs and tests the client as its users get it: installed from its package. Takes the program `revolve` whose
# cluster it talks to; else the one on the path. Needs Node 20 or newer.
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
# The dashboard's scripts are checked with the same tools. They are served as one, so a function may be used in another file.
assets=../../crates/dashboard/src/assets
npx biome lint --error-on-warnings --skip=correctness/noUnusedVariables "$assets"/*.js
npx tsc --project "$assets"
npx tsc --project tsconfig.test.json
npm pack --silent --pack-destination build >/dev/null
# Without a package of their own, the tests would find the sources.
echo '{ "private": true, "type": "module" }' >build/package.json
mkdir -p build/node_modules/revolve-client
tar -xzf build/revolve-client-*.tgz --strip-components 1 -C build/node_modules/revolve-client
# A test that fails may leave something open, which must not keep the others waiting.
node --test --test-force-exit --test-reporter spec build/*.test.js | tee build/output.txt
# As `cargo xtask test` counts.
echo "test result: ok. $(sed -n 's/^ℹ pass //p' build/output.txt) passed; 0 failed"
