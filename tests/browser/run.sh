#!/usr/bin/env bash
# Runs tests/browser/NAME.mjs in headless Chromium: tests/browser/run.sh NAME [ARGUMENT...]
#
# Needs Node.js 26, npm, and Chromium on PATH or in $CHROMIUM. Installs playwright-core on the first run.
# $SCREENSHOTS names a directory for pictures of the pages; without it none are taken.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

if [ $# -eq 0 ] || [ ! -f "$here/$1.mjs" ]; then
    echo "usage: $0 NAME [ARGUMENT...], where $here/NAME.mjs is the test" >&2
    exit 2
fi
for program in node npm; do
    command -v $program >/dev/null || { echo "$program is not on PATH: install Node.js and npm" >&2; exit 2; }
done
if ! cmp -s "$here/package.json" "$here/node_modules/.installed"; then
    (cd "$here" && npm install --no-package-lock --no-audit --no-fund --ignore-scripts --loglevel=error >&2)
    cp "$here/package.json" "$here/node_modules/.installed"
fi
exec node "$here/$1.mjs" "${@:2}"
