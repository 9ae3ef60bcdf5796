#!/bin/sh
# Builds and tests the Python client; docs/sdk.md describes the arguments.
set -eu

venv="${BUILD_DIR:?set BUILD_DIR to an existing absolute directory}/venv"
python="$venv/bin/python"
export PIP_DISABLE_PIP_VERSION_CHECK=1
unset PYTHONDONTWRITEBYTECODE

# Runs the command after the first two arguments, unless it has succeeded before with the same checksum.
once() {
    stamp="$venv/$1.stamp" checksum=$2
    shift 2
    if [ "$(cat "$stamp" 2>/dev/null)" != "$checksum" ]; then
        "$@"
        echo "$checksum" >"$stamp"
    fi
}

install() {
    sh ../../tools/install-python-packages.sh "$venv" "$1"
}

case "${1:-}" in
build)
    once tools "$(cksum <conformance/requirements.txt)" install conformance/requirements.txt
    # With pip, as the README says.
    once package "$(cksum pyproject.toml src/clusterkit/*.py | cksum)" python3 -m pip --python "$python" install --quiet .
    # Compiles the modules that a client loads, so that the driver starts fast.
    "$python" -c 'import anyio._backends._asyncio, clusterkit, httpcore'
    ;;
check)
    "$python" -B -m unittest discover --start-directory tests
    "$venv/bin/ruff" check --no-cache .
    "$venv/bin/ruff" format --no-cache --check src tests conformance
    "$venv/bin/mypy" --cache-dir "$BUILD_DIR/mypy"
    ;;
samples)
    "$python" conformance/samples.py README.md
    ;;
sidecar)
    example=../../examples/session-cache
    once sidecar "$(cksum <$example/requirements.txt)" install $example/requirements.txt
    "$python" -B -m unittest discover --start-directory $example
    # With --parent-pipe, a sidecar stops when the test closes its standard input.
    "$(dirname "$CLUSTERKIT")/examples/session-cache" "$python" $example/session_cache.py --parent-pipe
    ;;
driver)
    shift
    exec "$python" conformance/driver.py "$@"
    ;;
*)
    echo "usage: conformance.sh build | check | samples | sidecar | driver [sync]" >&2
    exit 2
    ;;
esac
