#!/usr/bin/env bash
# Builds the provider's zip for a filesystem mirror. GOOS and GOARCH select another platform. Usage: package.sh OUTDIR
set -euo pipefail
mkdir -p "${1:?usage: package.sh OUTDIR}"
out=$(cd "$1" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")"
version=$(sed -n 's/^version = "\(.*\)"/\1/p' ../../Cargo.toml)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

CGO_ENABLED=0 go build -trimpath -buildvcs=false -ldflags='-s -w' -o "$stage/terraform-provider-revolve_v$version$(go env GOEXE)" .
cp ../../LICENSE REFERENCE.md "$stage"
go list -deps -f '{{with .Module}}{{if not (or .Main .Replace)}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' . | sort -u |
    while read -r module directory; do
        printf '\n== %s ==\n\n' "$module"
        find "$directory" -maxdepth 1 -type f \( -name 'LICENSE*' -o -name 'NOTICE*' \) -exec cat {} +
    done >"$stage/THIRD-PARTY-LICENSES"
archive=$out/terraform-provider-revolve_${version}_$(go env GOOS)_$(go env GOARCH).zip
python3 -m zipfile --create "$archive" "$stage"/*
echo "$archive"
