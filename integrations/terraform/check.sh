#!/usr/bin/env bash
# Runs the linters and unit tests, and checks that the generated files are up to date. Usage: check.sh REVOLVE_BIN
set -euo pipefail
schema=$("${1:-revolve}" schema)
cd "$(dirname "${BASH_SOURCE[0]}")"

if ! diff -u internal/provider/schema.gen.json - <<<"$schema"; then
    echo "the provider's schema is out of date: run integrations/terraform/generate.sh REVOLVE_BIN" >&2
    exit 1
fi
gofmt -d . | diff /dev/null -
go vet ./...
staticcheck ./...
"${REVOLVE_TEST_CLIENT_PYTHON:?run \`cargo xtask test sdk\`}" -m ruff format --quiet --no-cache --check tests
"$REVOLVE_TEST_CLIENT_PYTHON" -m ruff check --quiet --no-cache tests
if ! output=$(go test -vet=off -v ./...); then
    echo "$output"
    exit 1
fi
echo "test result: ok. $(grep -c '^--- PASS' <<<"$output") passed; 0 failed"
