#!/usr/bin/env bash
# Usage: rustc-with-lints.sh RUSTC ARGUMENTS...
# The RUSTC_WORKSPACE_WRAPPER of the debug builds of xtask. Compiles a target, and fails if rustc, Clippy or rustdoc has a warning.
# `cargo clippy` and `cargo doc` find the same mistakes, but have to analyze all crates and their dependencies once more.
# It needs bash, because dash drops variables such as CARGO_BIN_EXE_clusterkit-faults.
set -eu
rustc=$1
shift

# Runs rustdoc with those arguments of rustc that it understands, and discards the pages.
check_documentation() {
    previous=
    for argument; do
        shift
        case $previous,$argument in
        *,--emit=* | *,--json=* | *,--out-dir | --out-dir,* | *,-C | -C,*) ;;
        *) set -- "$@" "$argument" ;;
        esac
        previous=$argument
    done
    pages=$(mktemp -d)
    trap 'rm -r "$pages"' EXIT
    "${rustc%rustc}rustdoc" "$@" --out-dir "$pages" -D warnings
}

# Inlining only the smallest functions of an unoptimized library costs a fifth more compile time, and saves tests with nodes
# a third of their CPU time. It needs a single codegen unit, so incremental builds don't use it.
inlining='-Ccodegen-units=1 -Cllvm-args=-inline-threshold=25 -Cpasses=function(sroa,simplifycfg),cgscc(inline,function(sroa,simplifycfg))'
case " $* " in *" opt-level="* | *" incremental="*) inlining= ;; esac

# Libraries are compiled by rustc itself, because Clippy generates slower code. Clippy sees them with their unit tests.
# Optimized libraries get the same passes as in a release build.
# Other targets aren't optimized, which would take longer than they run.
# `lto = "off"` in the profile would make cargo build most crates again for the tests.
case " $* " in
*" --crate-type lib --emit="*) "${0%/*}/rustc-with-fewer-passes.sh" "$rustc" "$@" -D warnings -C lto=off $inlining ;;
*" --emit="*) "${rustc%rustc}clippy-driver" "$rustc" "$@" -D warnings -C opt-level=0 ;;
*) exec "$rustc" "$@" ;;
esac

case " $* " in
*" --crate-type lib "*) check_documentation "$@" ;;
*src/*" --crate-type bin "*) check_documentation "$@" --document-private-items -A rustdoc::private-intra-doc-links ;;
esac
