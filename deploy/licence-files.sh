#!/bin/sh
# Usage: licence-files.sh DIR
# Writes the licences of the static binary into DIR: those of ClusterKit, the linked crates, the libraries of the admin page,
# glibc, and Rust's standard library. Needs the Debian or Ubuntu system, the toolchain and the Cargo cache that built the binary.
set -eu
umask 022
mkdir -p "$1"
output=$(realpath "$1")
cd "$(dirname "$0")/.."

fail() {
    echo "error: $1" >&2
    exit 1
}

heading() {
    printf '\n======== %s\n\n' "$1"
}

# Prints each distinct comment with a copyright notice in the source files below the working directory.
source_notices() {
    find . -type f \( -name '*.rs' -o -name '*.[chS]' -o -name '*.inl' \) -print0 | LC_ALL=C sort -z |
        LC_ALL=C xargs -0r grep -lZi copyright | LC_ALL=C xargs -0r awk '
        function end_comment() {
            if (tolower(comment) ~ /copyright/ && !seen[comment]++) printf "-------- from %s\n\n%s\n", substr(file, 3), comment
            comment = ""
        }
        FNR == 1 { end_comment(); in_block = 0; file = FILENAME }
        /^[ \t]*\/\*/ { in_block = 1 }
        in_block || /^[ \t]*\/\// { comment = comment $0 "\n"; if (/\*\//) in_block = 0; next }
        { end_comment() }
        END { end_comment() }'
}

# Usage: std_dependency_licences NAME
# Prints the licences of the last version of a crate in the list of the whole toolchain.
std_dependency_licences() {
    heading "$1 (used by Rust's standard library)"
    awk -v name="$1" '/<h3>/ { is_wanted = $0 ~ " " name "-[0-9]"; if (is_wanted) text = "" }
        is_wanted && !/In libstd:/ { text = text $0 "\n" }
        END { printf "%s", text }' "$rust_docs/COPYRIGHT.html" |
        sed -e 's/<[^>]*>//g' -e 's/&#34;/"/g' -e "s/&#39;/'/g" -e 's/&#60;/</g' -e 's/&#62;/>/g' -e 's/&#38;/\&/g' -e 's/ *$//' |
        cat -s | grep '' || fail "could not find $1 in $rust_docs/COPYRIGHT.html; adapt $0 to this toolchain"
}

# Usage: crate_licences NAME VERSION LICENCE
crate_licences() (
    for sources in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1-$2"; do break; done
    cd "$sources" || fail "the sources of $1 $2 are not in Cargo's registry cache; build without vendored or patched crates"
    heading "$1 $2 ($3)"
    # Subdirectories have the licences of code that the crate took from other projects.
    files=$(find . -type f | grep -iE '/((un)?licen[cs]e|copying|copyright|notice)(\b|_)[^/]*$|/\.?licen[cs]es/' | LC_ALL=C sort)
    for file in $files; do
        printf -- '-------- %s\n\n' "${file#./}"
        cat "$file"
        echo
    done
    source_notices
    [ -z "$files" ] || exit 0
    case $3 in
    MIT | "MIT OR Apache-2.0") ;;
    *) fail "$1 $2 has no licence file; make $0 write the text of $3" ;;
    esac
    echo "The crate has no licence file. The section ClusterKit has the terms, but not the crate's copyright line. The manifest says:"
    awk '/^authors =/, /]$/; /^repository =/' Cargo.toml
)

rust_docs="$(rustc --print sysroot)/share/doc/rust"
glibc=$(dpkg-query --show --showformat '${Version}' libc6-dev) || fail "could not find glibc's licence; run this on Debian or Ubuntu"
tree=$(cargo tree --locked --color never --package clusterkit-cli --edges normal,no-proc-macro --prefix none --format '{l}|{p}')
{
    echo "The licences of the program clusterkit. Those of Rust's standard library are in COPYRIGHT-library.html."
    heading "ClusterKit (MIT OR Apache-2.0)"
    cat LICENSE-MIT LICENSE-APACHE
    heading "Libraries of the admin page"
    sed -n '/^<!-- This page contains/,/^-->/{//!p}' crates/clusterkit-server/src/page/index.html | grep '' ||
        fail "could not find the licences in the admin page; adapt $0 to ui/src/index.html"
    heading "glibc, package libc6-dev $glibc (LGPL-2.1-or-later)"
    cat /usr/share/doc/libc6-dev/copyright /usr/share/common-licenses/LGPL-2.1
    # The standard library prints backtraces with these crates, but COPYRIGHT-library.html leaves them out.
    for crate in addr2line adler2 miniz_oxide object; do
        std_dependency_licences "$crate"
    done
    # "(*)" marks a crate that was listed before.
    echo "$tree" | grep -v -e '|clusterkit[ -]' -e ' (\*)$' | LC_ALL=C sort -u -t '|' -k 2 | while IFS='|' read -r licence crate; do
        crate_licences "${crate% v*}" "${crate#* v}" "$licence"
    done
} >"$output/copyright"
install -m 644 -t "$output" "$rust_docs/COPYRIGHT-library.html"
