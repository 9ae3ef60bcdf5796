#!/usr/bin/env bash
# Usage: rustc-with-fewer-passes.sh RUSTC ARGUMENTS...
# Cargo compiles the crates of this workspace through this script (.cargo/config.toml). In the profile `release`, it replaces
# LLVM's pipeline of optimizations with a shorter one. ARCHITECTURE.md has the reasons, and docs/performance.md the figures.
# To build without it, set RUSTC_WORKSPACE_WRAPPER to an empty string. Cargo doesn't notice changes of this file, so
# run `cargo clean` after one.
set -eu

# The names and options of passes differ between releases of LLVM. Other releases use their own pipeline.
llvm_release=23

# Only optimized builds with `lto = "off"` trade speed for build time. Fuzzers, sanitizers and profile-guided
# optimization add passes to LLVM's pipeline.
adds_passes='passes=|sanitizer|profile-generate|profile-use'
if [[ " $* " != *" opt-level="[123]" "* || " $* " != *" lto=off "* || $* =~ $adds_passes ]] ||
    [[ $("$1" -vV) != *"LLVM version: $llvm_release."* ]]; then
    exec "$@"
fi

# LLVM's own pipeline runs all its passes on each function before it inlines that function into its callers. Most functions
# of generic code are tiny and disappear when they are inlined. So the expensive passes run only on the functions that remain.
combine='instcombine<no-verify-fixpoint>'
before_inlining='inferattrs,function(lower-expect,sroa,simplifycfg)'
inlining="cgscc(inline,function(sroa,early-cse,simplifycfg,$combine,memcpyopt),function-attrs),globalopt,globaldce"
expensive="jump-threading,correlated-propagation,sroa,loop-mssa(loop-rotate,licm),gvn,memcpyopt,dse,adce,$combine"
after_inlining="function($expensive,simplifycfg<switch-to-lookup>),mergefunc"
exec "$@" -C no-prepopulate-passes -C "passes=$before_inlining,$inlining,$after_inlining"
