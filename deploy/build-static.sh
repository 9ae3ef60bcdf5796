#!/bin/sh
# Builds the binary for distribution: optimized, stripped, and without shared libraries. Prints its path.
# Run it on Linux with glibc 2.34 or later, which resolves host names in static programs.
set -eu
cd "$(dirname "$0")/.."

# Cargo hashes the absolute path of a compiler wrapper into symbols, and this profile doesn't need the wrapper.
export RUSTC_WORKSPACE_WRAPPER=

target=$(rustc --print host-tuple)
# With --target, the flag doesn't apply to procedural macros, which can't be static.
RUSTFLAGS="-C target-feature=+crt-static" cargo build --locked --profile dist --package clusterkit-cli --target "$target"
realpath "${CARGO_TARGET_DIR:-target}/$target/dist/clusterkit"
