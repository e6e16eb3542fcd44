#!/bin/bash
# Uses the graphs, logs, keys and other pages of the web UI in Chromium, with an app that gets requests: see browser_pages.py.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/browser.bash

http=$(free_port)
"$platformd" dev --data-dir "$dir/dev" --http "127.0.0.1:$http" --cluster 127.0.0.1:0 --runtime process --datacenters 2 \
    --resources "cpus:4;mem:4096;$task_ports" --dns off >"$dir/dev.log" 2>&1 &
pids+=($!)
wait_for 30 "cluster" curl -fsS "http://127.0.0.1:$http/ready"

python3 -B tests/peers/browser_pages.py "$driver" "http://127.0.0.1:$http" "$screenshots" "$dir" "$(free_port)"
