#!/usr/bin/env bash
# Lints and builds the client, then tests the installed wheel. The argument is the `revolve` binary for the test cluster;
# it defaults to the one on PATH.
set -euo pipefail
export REVOLVE_BIN=${1:-revolve}
cd "$(dirname "${BASH_SOURCE[0]}")"

environment=$(dirname "$(dirname "${REVOLVE_TEST_CLIENT_PYTHON:?run \`cargo xtask test sdk\`}")")
export PATH=$environment/bin:$PATH
export RUFF_CACHE_DIR=$environment/ruff MYPY_CACHE_DIR=$environment/mypy

ruff format --quiet --check .
ruff check --quiet .
rm -rf "$environment/dist"
python -m build -qq --no-isolation --outdir "$environment/dist" .
pip install --quiet --disable-pip-version-check --no-deps --no-index --force-reinstall "$environment"/dist/*.whl
mypy src
# These are checked against the types of the installed package.
mypy tests examples scenarios
python -m pytest --quiet -p no:cacheprovider | tee "$environment/output.txt"
# Print the summary in the format that `cargo xtask test` parses.
echo "test result: ok. $(sed -n 's/ passed.*//p' "$environment/output.txt") passed; 0 failed"
