#!/bin/bash
# Uses a cluster with the Python client for Marathon from PyPI: see marathon_client.py.
# Exits with 77 if the client is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

if ! command -v python3 >/dev/null; then
    not_run "python3 is not installed (Debian: apt-get install python3 python3-pip)"
fi
if ! python3 -c 'import marathon' 2>/dev/null; then
    if ! exclusively pip python3 -m pip install -q --target "$dir/python" marathon==0.13.0 >"$dir/pip.log" 2>&1; then
        not_run "the Python package 'marathon' is not installed (pip install marathon)"
    fi
    export PYTHONPATH=$dir/python
fi

start_dev --agents 2 --proxy 127.0.0.1
python3 tests/peers/marathon_client.py "$PLATFORMD_URL" "$(free_port)"
