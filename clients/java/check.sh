#!/usr/bin/env bash
# Usage: check.sh REVOLVE_BIN
# Checks the generated code and the format, and runs Checkstyle, the compiler's lints and the unit tests.
set -euo pipefail
REVOLVE_BIN=$(realpath "$(command -v "${1:-revolve}")")
export REVOLVE_BIN
. "$(dirname "${BASH_SOURCE[0]}")/maven.sh"
cd "$java_client"

./generate.sh "$REVOLVE_BIN" --check
rm -rf client/target/surefire-reports
maven verify -Dmaven.test.redirectTestOutputToFile -DargLine=-XX:TieredStopAtLevel=1
# Debian's Maven leaves terminal codes on an unfinished line.
echo
echo "test result: ok. $(cat client/target/surefire-reports/*.xml | grep -c '<testcase ') passed; 0 failed"
