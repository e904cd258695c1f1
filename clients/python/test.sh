#!/usr/bin/env bash
# Checks, builds and tests the client as its users get it: installed from its package. Takes the program `revolve` whose
# cluster it talks to; else the one on the path.
set -euo pipefail
export REVOLVE_BIN=${1:-revolve}
cd "$(dirname "${BASH_SOURCE[0]}")"

environment=$(dirname "$(dirname "${REVOLVE_TEST_CLIENT_PYTHON:?run \`cargo xtask test sdk\`}")")
export PATH=$environment/bin:$PATH PYTHONDONTWRITEBYTECODE=1
export RUFF_CACHE_DIR=$environment/ruff MYPY_CACHE_DIR=$environment/mypy

ruff format --quiet --check .
ruff check --quiet .
rm -rf "$environment/dist"
python -m build -qq --no-isolation --outdir "$environment/dist" .
pip install --quiet --disable-pip-version-check --no-deps --no-index --force-reinstall "$environment"/dist/*.whl
mypy src
# These see the types of the installed package.
mypy tests examples scenarios
python -m pytest --quiet -p no:cacheprovider | tee "$environment/output.txt"
# As `cargo xtask test` counts.
echo "test result: ok. $(sed -n 's/ passed.*//p' "$environment/output.txt") passed; 0 failed"
