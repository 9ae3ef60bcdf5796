#!/bin/sh
# Usage: image-files.sh BINARY DIR
# Puts the files of the container image into DIR.
set -eu

install -D "$1" "$2/usr/bin/clusterkit"
"$(dirname "$0")/licence-files.sh" "$2/usr/share/doc/clusterkit"
# `bench` and `demo` keep their temporary clusters in /tmp.
install -d "$2/data" "$2/tmp"
