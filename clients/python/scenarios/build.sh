#!/usr/bin/env bash
# Installs the wheel into a new environment, and writes the launchers for the scenarios. Usage: build.sh OUTDIR
set -euo pipefail
client=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
python=${REVOLVE_TEST_CLIENT_PYTHON:?run \`cargo xtask test clients\`}
cd "${1:?usage: build.sh OUTDIR}"

"$python" -m build -qq --no-isolation --outdir . "$client"
"$python" -m venv --without-pip venv
"$python" -m pip --python venv/bin/python install --quiet --constraint "$client/requirements.txt" \
    "$(echo ./*.whl)[ed25519,psycopg,sqlalchemy]" psycopg-binary greenlet
cp "$client"/scenarios/*.py "$client"/examples/*_orders.py .
sed -n '/^"""Orders through/,/^```/{/^```/!p}' "$client/../../docs/guides/python.md" |
    diff -u - <(cat sqlalchemy_orders.py psycopg_orders.py)

write_launcher() {
    printf '#!/usr/bin/env bash\nexec %q %q %s\n' "$PWD/venv/bin/python" "$PWD/$2" "${3:-}" >"$1"
    chmod +x "$1"
}

write_launcher driver driver.py
for name in sqlalchemy sqlalchemy_async psycopg psycopg_async; do
    write_launcher "service-${name/_/-}" service.py "${name}_orders"
done
