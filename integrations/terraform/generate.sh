#!/usr/bin/env bash
# Regenerates the resource schemas and REFERENCE.md. Usage: generate.sh REVOLVE_BIN
set -euo pipefail
schema=$("${1:-revolve}" schema)
cd "$(dirname "${BASH_SOURCE[0]}")"
echo "$schema" >internal/provider/schema.gen.json
CGO_ENABLED=0 go test -trimpath -vet=off ./internal/provider -run TestReferenceIsUpToDate -update
