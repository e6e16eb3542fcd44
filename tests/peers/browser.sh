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

http=$(free_port)
"$platformd" dev --data-dir "$dir/dev" --http "127.0.0.1:$http" --cluster 127.0.0.1:0 --agents 3 --runtime process \
    --resources "cpus:4;mem:4096;$task_ports" --proxy off --dns off >"$dir/dev.log" 2>&1 &
pids+=($!)
wait_for 30 "cluster" curl -fsS "http://127.0.0.1:$http/ready"

python3 -B tests/peers/browser.py "$driver" "http://127.0.0.1:$http" "$screenshots"
