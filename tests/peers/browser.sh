#!/bin/bash
# Uses the web UI in Chromium as a person would: see browser.py. Screenshots are written below target/browser.
# Exits with 77 if Chromium is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."

if command -v node >/dev/null; then
    for file in src/web/ui/*.js src/web/ui/views/*.js; do
        node --input-type=module --check <"$file" || { echo "error: $file" >&2; exit 1; }
    done
fi

. tests/peers/browser.bash

start_dev --agents 3

python3 -B tests/peers/browser.py "$driver" "$PLATFORMD_URL" "$screenshots"
