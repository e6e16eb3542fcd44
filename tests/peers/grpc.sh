#!/bin/bash
# Calls an app in mode grpc with gRPC's Python client, by its service port and by its host name, also during an upgrade:
# see grpc_calls.py. Exits with 77 if grpcio cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

if ! exclusively pip python3 -m pip install -q --only-binary :all: --target "$dir/python" grpcio==1.66.2 >"$dir/pip.log" 2>&1; then
    not_run "grpcio cannot be installed (needs python3 with pip, and PyPI)"
fi

platformd=$(binary_under_test)
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE
ingress=$(free_port) service=$(free_port)
start_master
# The proxy outlives the agent, and ends when its directory is removed.
start_agent --proxy 127.0.0.1 --ingress-http "127.0.0.1:$ingress"
wait_for_agents 1

PYTHONPATH=$dir/python python3 tests/peers/grpc_calls.py check "$platformd" "$dir" "$service" "$ingress"
