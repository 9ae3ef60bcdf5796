#!/bin/sh
# Usage: image-files.sh BINARY DIR
# Puts the files of the container image into DIR.
set -eu
source=$(dirname "$0")/..

install -D "$1" "$2/usr/bin/clusterkit"
install -D -m 644 -t "$2/usr/share/doc/clusterkit" "$source/LICENSE-APACHE" "$source/LICENSE-MIT"
# `bench` and `demo` keep their temporary clusters in /tmp.
install -d "$2/data" "$2/tmp"
