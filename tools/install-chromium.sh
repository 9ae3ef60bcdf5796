#!/bin/sh
# Installs Chromium from the packages of Debian, for the tests with a real browser. Run it as root.
set -eu

if command -v chromium >/dev/null; then
    exit 0
fi

apt-get update
env DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends chromium
