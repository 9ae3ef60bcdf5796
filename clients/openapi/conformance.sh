#!/bin/sh
# Generates a client from the OpenAPI document of the node at $CK_URL and checks it, for `cargo xtask clients openapi`.
set -eu

venv="${BUILD_DIR:?set BUILD_DIR to an existing absolute directory}/venv"
language=${1:-}
output=$BUILD_DIR/$language

generate() {
    if ! cmp -s requirements.txt "$BUILD_DIR/requirements.txt"; then
        sh ../../tools/install-python-packages.sh "$venv" requirements.txt
        cp requirements.txt "$BUILD_DIR"
    fi
    rm -rf "$output"
    # The generator refuses an invalid document.
    "$venv/bin/openapi-generator-cli" generate --generator-name "$language" --input-spec "$CK_URL/v1/openapi.json" \
        --output "$output" --global-property apiTests=false,modelTests=false,apiDocs=false,modelDocs=false >/dev/null
}

case "$language" in
python)
    generate
    PYTHONPATH=$output exec "$venv/bin/python" cases.py
    ;;
go)
    generate
    cd "$output"
    exec go build -mod=mod ./...
    ;;
*)
    echo "usage: conformance.sh python | go" >&2
    exit 2
    ;;
esac
