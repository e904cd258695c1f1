#!/usr/bin/env bash
# Builds the archive that users extract into their repository. Usage: package.sh OUTDIR
set -euo pipefail
mkdir -p "${1:?usage: package.sh OUTDIR}"
out=$(cd "$1" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")"
archive=$out/revolve-action-$(sed -n 's/^version = "\(.*\)"/\1/p' ../../Cargo.toml).tar.gz
tar -czf "$archive" action.yml src -C ../.. LICENSE
echo "$archive"
