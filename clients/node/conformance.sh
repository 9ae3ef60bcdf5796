#!/bin/sh
# Builds and tests the client for the conformance suite; see docs/sdk.md.
set -eu

package=$BUILD_DIR/package
app=$BUILD_DIR/app
tsc=$package/node_modules/.bin/tsc
sources="package.json package-lock.json tsconfig.json tsconfig.dev.json src test conformance"

# Installs a copy of the sources into an empty project, with the command that the README gives.
build() {
    checksum=$(find $sources -type f -exec cksum {} + | sort | cksum)
    [ "$checksum" = "$(cat "$BUILD_DIR/checksum" 2>/dev/null)" ] && return
    rm -rf "$package" "$app" "$BUILD_DIR/checksum"
    mkdir "$package" "$app"
    cp -R $sources "$package"
    echo '{"private": true}' >"$app/package.json"
    (cd "$app" && npm install --no-audit --no-fund "$package")
    "$tsc" -p "$package/tsconfig.dev.json"
    echo "$checksum" >"$BUILD_DIR/checksum"
}

# Checks the types of the README's samples, and runs them.
samples() {
    rm -rf "$app/samples"
    mkdir "$app/samples"
    awk -v dir="$app/samples" '
        /^```(js|ts)$/ { file = dir "/line-" NR ".m" substr($0, 4); next }
        /^```/ { file = "" }
        file { print > file }' README.md
    cd "$app/samples"
    "$tsc" --strict --allowJs --checkJs --noImplicitAny false --module nodenext --target es2026 --outDir out line-*
    for sample in out/*.mjs; do
        echo "README.md: $(basename "$sample" .mjs)"
        node "$sample"
    done
}

case ${1-} in
build) build ;;
check) build; node --test "$package"/build/test/*.test.*js ;; # The build checks the types.
samples) samples ;;
driver) exec node "$package/build/conformance/driver.mjs" ;;
*) echo "usage: conformance.sh build|check|samples|driver" >&2 && exit 2 ;;
esac
