#!/bin/sh
# Usage: build.sh BINARY DIR
# Builds a Debian package of a static binary in DIR, and prints its path.
set -eu
umask 022
binary=$1
source=$(dirname "$0")/../..
version=$("$binary" version | cut -d ' ' -f 2)
architecture=$(dpkg --print-architecture)
package=$2/clusterkit_${version}_$architecture.deb
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
chmod 755 "$files"

install -D "$binary" "$files/usr/bin/clusterkit"
install -D -m 644 -t "$files/etc/clusterkit" "$source/deploy/systemd/clusterkit.yaml"
install -D -m 644 -t "$files/usr/lib/systemd/system" "$source/deploy/systemd/clusterkit.service"
"$source/deploy/licence-files.sh" "$files/usr/share/doc/clusterkit"
"$binary" completions bash | install -D -m 644 /dev/stdin "$files/usr/share/bash-completion/completions/clusterkit"
"$binary" completions fish | install -D -m 644 /dev/stdin "$files/usr/share/fish/vendor_completions.d/clusterkit.fish"
"$binary" completions zsh | install -D -m 644 /dev/stdin "$files/usr/share/zsh/vendor-completions/_clusterkit"
"$binary" man "$files/usr/share/man/man1" >/dev/null
gzip -9n "$files"/usr/share/man/man1/*

install -D -t "$files/DEBIAN" "$source/deploy/debian/postinst" "$source/deploy/debian/prerm"
echo /etc/clusterkit/clusterkit.yaml >"$files/DEBIAN/conffiles"
cat >"$files/DEBIAN/control" <<END
Package: clusterkit
Version: $version
Architecture: $architecture
Maintainer: The ClusterKit authors
Depends: passwd
Section: database
Priority: optional
Homepage: https://github.com/clusterkit/clusterkit
Description: replicated key-value store, work queues and graph store
 The server of ClusterKit, with the commands that operate a cluster.
END
dpkg-deb --root-owner-group -Zgzip -z"${COMPRESSION_LEVEL:-9}" --build "$files" "$package" >/dev/null
echo "$package"
