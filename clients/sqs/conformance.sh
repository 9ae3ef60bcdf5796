#!/bin/sh
# Runs clients of Amazon SQS against a cluster, for `cargo xtask clients sqs`. Each case prints `ok NAME` or `FAILED NAME`.
set -eu

python="${BUILD_DIR:?set BUILD_DIR to an existing absolute directory}/venv/bin/python"
export AWS_REGION=local AWS_DEFAULT_REGION=local
unset PYTHONDONTWRITEBYTECODE AWS_PROFILE AWS_SESSION_TOKEN

case "${1:-}" in
boto3 | celery)
    requirements=requirements-$1.txt
    if ! cmp -s "$requirements" "$BUILD_DIR/$requirements"; then
        sh ../../tools/install-python-packages.sh "$BUILD_DIR/venv" "$requirements"
        cp "$requirements" "$BUILD_DIR"
    fi
    exec "$python" "with_$1.py"
    ;;
aws-sdk-js | sqs-consumer)
    cp with-*.mjs cases.mjs "$BUILD_DIR"
    if ! cmp -s package-lock.json "$BUILD_DIR/installed.json"; then
        cp package.json package-lock.json "$BUILD_DIR"
        (cd "$BUILD_DIR" && npm ci --no-audit --no-fund --ignore-scripts >&2)
        cp package-lock.json "$BUILD_DIR/installed.json"
    fi
    exec node "$BUILD_DIR/with-$1.mjs"
    ;;
*)
    echo "usage: conformance.sh boto3 | celery | aws-sdk-js | sqs-consumer" >&2
    exit 2
    ;;
esac
