#!/usr/bin/env bash
# Runs the linters and unit tests, and checks that the generated code is up to date. Usage: check.sh REVOLVE_BIN
set -euo pipefail
binary=$(realpath "$(command -v "${1:-revolve}")")
cd "$(dirname "${BASH_SOURCE[0]}")"

generated=$(go run ./internal/generate "$binary")
if ! diff -u messages.gen.go - <<<"$generated"; then
    echo "the Go messages are out of date: run clients/go/generate.sh REVOLVE_BIN" >&2
    exit 1
fi
gofmt -d . | diff /dev/null -
output=
for module in "$PWD" "$PWD/revolvepgx"; do
    cd "$module"
    go vet ./...
    staticcheck ./...
    if ! output+=$(go test -vet=off -timeout 2m -v ./...); then
        echo "$output"
        exit 1
    fi
done
echo "test result: ok. $(grep -c '^--- PASS' <<<"$output") passed; 0 failed"
