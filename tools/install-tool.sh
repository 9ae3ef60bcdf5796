#!/bin/sh
# Usage: install-tool.sh NAME DIR
# Prints the path of a tool that a check needs. If the tool isn't on the PATH, installs it below DIR first, which needs no
# root. Fails if this machine has no way to install it.
set -eu
name=$1
prefix=$2/$name
tool=$prefix/bin/$name

has() {
    command -v "$1" >/dev/null
}

from_conda() {
    has micromamba && micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$1"
}

# Unpacks the package, because installing it would start its server.
from_debian() (
    has apt-get && mkdir -p "$prefix" && cd "$prefix" &&
        { apt-get download "$1" || { apt-get update && apt-get download "$1"; }; } &&
        dpkg-deb --extract "$1"_*.deb . && ln -s usr/bin bin
)

if has "$name"; then
    command -v "$name"
    exit
fi
if [ ! -x "$tool" ]; then
    echo "installing $name"
    case $name in
    docker-compose) from_conda docker-compose ;;
    helm) from_conda kubernetes-helm || GOBIN=$prefix/bin go install helm.sh/helm/v4/cmd/helm@latest ;;
    mdbook) from_conda mdbook || cargo install --locked --debug --root "$prefix" mdbook ;;
    promtool) from_debian promtool || from_debian prometheus ;;
    uv) python3 -m pip install --quiet --disable-pip-version-check --root-user-action ignore --only-binary uv --target "$prefix" uv ;;
    esac
fi >&2
[ -x "$tool" ] && echo "$tool"
