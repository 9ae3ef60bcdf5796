#!/bin/sh
# Usage: install-python-packages.sh VENV REQUIREMENTS
# Installs the packages of a requirements file into a virtual environment, which is created if it is missing.
set -eu
python=$1/bin/python
tools=$(dirname "$0")

[ -x "$python" ] || python3 -m venv --without-pip "$1"
# uv is several times faster than pip, but would ignore an index in pip's configuration.
if ! python3 -m pip config list | grep -Eq 'index-url|no-index' &&
    uv=$(sh "$tools/install-tool.sh" uv "${CARGO_TARGET_DIR:-$tools/../target}/tools") &&
    "$uv" pip install --quiet --python "$python" --requirement "$2"; then
    exit
fi
python3 -m pip --python "$python" install --quiet --no-compile --disable-pip-version-check --requirement "$2"
