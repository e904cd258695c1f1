#!/usr/bin/env bash
# Regenerates messages.gen.go. Usage: generate.sh REVOLVE_BIN
set -euo pipefail
binary=$(realpath "$(command -v "${1:-revolve}")")
cd "$(dirname "${BASH_SOURCE[0]}")"
source=$(go run ./internal/generate "$binary")
echo "$source" >messages.gen.go
