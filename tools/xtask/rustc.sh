#!/usr/bin/env bash
# Cargo calls this instead of rustc for each crate of the workspace when `cargo xtask test --verify` builds. It lints and
# documents during that build, so nothing is compiled a second time. Cargo receives the findings as compiler warnings.
set -euo pipefail

given=" $* "
# Cargo also asks the compiler about itself.
[[ $given = *" --out-dir "* ]] || exec "$@"

# The tests start these executables thousands of times. At a fixed address, they need no relocation at each start.
if [[ $OSTYPE = linux-gnu && ($given = *" --test "* || $given = *" --crate-type bin "*) ]]; then
  set -- "$@" -C relocation-model=static
fi

# Clippy is a complete compiler. A crate that has tests is linted where it is compiled with them.
if [[ $given = *" --test "* || $given = *" --crate-name build_script_"* ]] || grep -q '^test = false' "$CARGO_MANIFEST_DIR/Cargo.toml"; then
  exec clippy-driver "$@"
fi

# The slim command line has no tests, and a few lines of its own.
if [[ $CARGO_PKG_NAME = revolve && $given != *'--cfg feature="full"'* ]]; then
  exec clippy-driver "$@"
fi

# Nodes and simulated worlds spend a third of their time in these two libraries. Optimising them pays off only in a run
# of many suites, so the profile does not do it.
if [[ $CARGO_PKG_NAME = revolve-model || $CARGO_PKG_NAME = cluster ]]; then
  exec "$@" -C opt-level=1 -C codegen-units=1 -C debug-assertions=on
fi

# Only the libraries that docs/releasing.md publishes are documented here. The nightly `cargo xtask verify` checks the rest.
[[ $CARGO_PKG_NAME =~ ^revolve-(api|client|text)$ ]] || exec "$@"
"$@"
shift
arguments=()
while [ $# -gt 0 ]; do
  case "$1" in
    --out-dir) arguments+=(--out-dir "$2/../../doc"); shift ;;
    --emit=*) ;;
    # Cargo waits for the files that the compiler announces, and rustdoc's are not among them.
    --json=*) arguments+=(--json=diagnostic-rendered-ansi) ;;
    -C) [[ $2 = incremental=* ]] || arguments+=("$1" "$2"); shift ;;
    *) arguments+=("$1") ;;
  esac
  shift
done
rustdoc "${arguments[@]}"
