#!/usr/bin/env bash
# Installs the packaged client with the guide's commands, and builds the programs of the scenarios. Usage: build.sh OUTDIR
set -euo pipefail
client=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "${1:?usage: build.sh OUTDIR}"

# Prints the guide's Nth code block.
guide_block() {
    awk -v wanted="$1" '/^```/ { fences++; next } fences == 2 * wanted - 1' "$client/../../docs/guides/go.md"
}

"$client/package.sh" .
go mod init example.invalid/orders
cp "$client/revolvepgx/go.sum" .
guide_block 1 >main.go
cat >verbose.go <<'END'
package main

import "log/slog"

func init() { slog.SetLogLoggerLevel(slog.LevelDebug) }
END
bash -euc "$(guide_block 2)"
mv orders service-pgxpool

examples=third_party/revolve-go/revolvepgx/examples
diff -u "$examples/pgxpool/main.go" main.go
sed -n '/OpenDB/,/})/s/^.//p' "$examples/sql/main.go" | diff -u - <(guide_block 4)
mkdir cmd
cp -R "$examples/sql" cmd/service-sql
cp verbose.go cmd/service-sql
cp -R "$client/scenarios/driver" cmd
go build -o . ./cmd/...
