#!/usr/bin/env bash
# Checks that protoc generates Go code from the protos without extra options, and that the code compiles.
set -euo pipefail
modules=${REVOLVE_TEST_PROTOBUF_MODULES:?run \`cargo xtask test sdk\`}
cd "$(dirname "${BASH_SOURCE[0]}")/../proto"
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

"$REVOLVE_TEST_PROTOC" --go_out="$out" --go-grpc_out="$out" revolve/v1/*.proto
cd "$out/revolve.invalid/proto"
cp "$modules"/go.{mod,sum} .
GOMODCACHE=$modules/modules go build ./revolve/v1
echo "test result: ok. 1 passed; 0 failed"
