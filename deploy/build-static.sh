#!/bin/sh
# Builds the binary for distribution: optimized, stripped, and without shared libraries. Prints its path.
# Run it on Linux with glibc 2.34 or later, which resolves host names in static programs.
set -eu
cd "$(dirname "$0")/.."

target=$(rustc --print host-tuple)
# Merges identical functions, mostly of generic types. That needs the linker lld, which Rust uses on x86-64.
case $target in
x86_64-*) merge=-Clink-arg=-Wl,--icf=all ;;
*) merge= ;;
esac
# With --target, RUSTFLAGS doesn't apply to procedural macros, which can't be static.
RUSTFLAGS="-C target-feature=+crt-static" \
    cargo rustc --locked --profile dist --package clusterkit-server --bin clusterkit --target "$target" -- $merge
realpath "${CARGO_TARGET_DIR:-target}/$target/dist/clusterkit"
