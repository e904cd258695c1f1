#!/usr/bin/env bash
# Usage: generate.sh REVOLVE_BIN [--check]
# Generates the message types from the binary's OpenAPI document. With --check, fails if they are out of date.
set -euo pipefail
exec python3 "$(dirname "${BASH_SOURCE[0]}")/generate.py" "$@"
