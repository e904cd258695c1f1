#!/usr/bin/env bash
# Builds the archive with both Go modules. Usage: package.sh OUTDIR
set -euo pipefail
mkdir -p "${1:?usage: package.sh OUTDIR}"
out=$(cd "$1" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")"
archive=$out/revolve-go-$(sed -n 's/^version = "\(.*\)"/\1/p' ../../Cargo.toml).tar.gz
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

mkdir "$stage/revolve-go"
cp -R ./*.go go.mod README.md revolvepgx ../../LICENSE "$stage/revolve-go"
tar --exclude '*_test.go' -czf "$archive" -C "$stage" revolve-go
echo "$archive"
