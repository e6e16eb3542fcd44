#!/bin/bash
# Uses the graphs, logs, keys and other pages of the web UI in Chromium, with an app that gets requests: see browser_pages.py.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/browser.bash

start_dev --datacenters 2 --proxy=

python3 -B tests/peers/browser_pages.py "$driver" "$PLATFORMD_URL" "$screenshots" "$dir" "$(free_port)"
