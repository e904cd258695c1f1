#!/usr/bin/env bash
# Installs the npm tarball into a new project, and writes the executables that the scenarios run. Usage: build.sh OUTDIR
set -euo pipefail
client=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "${1:?usage: build.sh OUTDIR}"

# Packs a copy, because test.sh may be rebuilding the checkout's `dist` at the same time.
mkdir -p source
cp -R "$client"/{src,examples,LICENSE,README.md,*.json} source
(cd source && npm ci --prefer-offline --no-audit --no-fund && npm pack --pack-destination ..)
pg_version=$(node --print "require('./source/package.json').devDependencies.pg")
rm -r source

echo '{ "private": true, "type": "module" }' >package.json
npm install --prefer-offline --no-audit --no-fund ./revolve-client-*.tgz "pg@$pg_version"
cp "$client/scenarios/driver.js" node_modules/revolve-client/examples/orders.js .
sed -n '/^\/\/ orders.js/,/^```/{/^```/!p}' "$client/../../docs/guides/typescript.md" | diff -u - orders.js

printf '#!/usr/bin/env bash\nexec node %q\n' "$PWD/driver.js" >driver
printf '#!/usr/bin/env bash\nexec node %q\n' "$PWD/orders.js" >service-pg
chmod +x driver service-pg
