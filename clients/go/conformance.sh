#!/bin/sh
# Builds, checks and runs the client for the conformance suite. See "Conformance suite" in docs/sdk.md.
set -eu

module=github.com/clusterkit/clusterkit/clients/go
export CGO_ENABLED=0 GOWORK=off
# With an empty cache, most of the time goes into the standard library. These settings compile it faster.
export GOGC=400 GOFLAGS="${GOFLAGS-} -buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-s"

case "${1-}" in
build)
    go -C conformance build -o "$BUILD_DIR/driver" .
    ;;
check)
    unformatted=$(gofmt -l .)
    if [ -n "$unformatted" ]; then
        echo "run gofmt -w on: $unformatted" >&2
        exit 1
    fi
    go vet .
    go -C conformance vet .
    go test -vet=off .
    ;;
samples)
    # Each Go block of the README becomes a program of a module that installs the client as the README says.
    client=$PWD
    mkdir -p "$BUILD_DIR/samples"
    cd "$BUILD_DIR/samples"
    rm -rf go.mod sample-*
    awk '/^```go$/ { dir = "sample-" ++count; system("mkdir " dir); next }
        /^```$/ { dir = "" }
        dir != "" { print > (dir "/main.go") }' "$client/README.md"
    go mod init samples
    go mod edit -replace "$module=$client"
    go mod tidy
    go build -o bin/ ./...
    for sample in sample-*; do
        echo "$sample"
        "bin/$sample"
    done
    ;;
driver)
    exec "$BUILD_DIR/driver"
    ;;
*)
    echo "usage: $0 build | check | samples | driver" >&2
    exit 2
    ;;
esac
