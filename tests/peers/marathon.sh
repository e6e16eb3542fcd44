#!/bin/bash
# Uses a cluster with the Python client for Marathon from PyPI: see marathon_client.py.
# Exits with 77 if the client is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

if ! command -v python3 >/dev/null; then
    echo "python3 is not installed (Debian: apt-get install python3 python3-pip)"
    exit 77
fi
if ! python3 -c 'import marathon' 2>/dev/null; then
    if ! exclusively pip python3 -m pip install -q --target "$dir/python" marathon==0.13.0 >"$dir/pip.log" 2>&1; then
        echo "the Python package 'marathon' is not installed (pip install marathon)"
        exit 77
    fi
    export PYTHONPATH=$dir/python
fi

platformd=$(binary_under_test)
http=$(free_port)
"$platformd" dev --data-dir "$dir/dev" --http "127.0.0.1:$http" --cluster 127.0.0.1:0 --agents 2 --runtime process \
    --resources "cpus:4;mem:4096;$task_ports" --proxy off --dns off >"$dir/dev.log" 2>&1 &
pids+=($!)
wait_for 30 "cluster" curl -fsS "http://127.0.0.1:$http/ready"
python3 tests/peers/marathon_client.py "http://127.0.0.1:$http"
