#!/usr/bin/env bash
# Runs these in order, because the second uses the npm packages that the first installs. Usage: check-node.sh REVOLVE_BIN
set -euo pipefail
clients=$(dirname "${BASH_SOURCE[0]}")
"$clients/typescript/test.sh" "$@"
"$clients/../integrations/github-action/check.sh" "$@"
