#!/bin/bash
# Calls an app in mode grpc with gRPC's Python client, by its service port and by its host name, also during an upgrade:
# see grpc_calls.py. Exits with 77 if grpcio cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

if ! exclusively pip python3 -m pip install -q --only-binary :all: --target "$dir/python" grpcio==1.66.2 >"$dir/pip.log" 2>&1; then
    echo "grpcio cannot be installed (needs python3 with pip, and PyPI)"
    exit 77
fi

platformd=$(binary_under_test)
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE
http=$(free_port) cluster=$(free_port) ingress=$(free_port) service=$(free_port)
export PLATFORMD_URL=http://127.0.0.1:$http
"$platformd" master --data-dir "$dir/master" --http "127.0.0.1:$http" --cluster "127.0.0.1:$cluster" --dns off \
    >"$dir/master.log" 2>&1 &
pids+=($!)
# The proxy outlives the agent, and ends when its directory is removed.
"$platformd" agent --data-dir "$dir/agent" --http 127.0.0.1:0 --masters "127.0.0.1:$cluster" --hostname localhost \
    --runtime process --proxy 127.0.0.1 --ingress-http "127.0.0.1:$ingress" --dns off \
    --resources "$task_ports" >"$dir/agent.log" 2>&1 &
pids+=($!)
wait_for 60 "the master" "$platformd" agents

PYTHONPATH=$dir/python python3 tests/peers/grpc_calls.py check "$platformd" "$dir" "$service" "$ingress"
