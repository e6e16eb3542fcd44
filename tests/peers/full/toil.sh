#!/bin/bash
# Lets Toil, a workflow engine with a scheduler and an executor for Mesos, finish a workflow: see toil_workflow.py.
# Exits with 77 if Toil cannot be installed, or if there are no network namespaces.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash

# Toil connects to fixed ports after a failure, so it gets a network of its own.
if [ "${1:-}" != --inside ]; then
    unshare --net true || not_run "cannot create a network namespace (needs root)"
    if ! install_from_conda_forge python=3.10 || ! {
        python -m venv "$dir/venv" && "$dir/venv/bin/pip" install -q --no-compile toil==8.2.0 pymesos==0.3.15
    } >"$dir/pip.out" 2>&1; then
        not_run "cannot install Python 3.10 with Toil (needs micromamba, conda-forge, PyPI and a C compiler)"
    fi
    platformd=$(binary_under_test)
    PATH=$dir/venv/bin:$PATH PLATFORMD_TEST_BINARY=$platformd unshare --net tests/peers/full/toil.sh --inside
    exit
fi

ip link set lo up
"$PLATFORMD_TEST_BINARY" dev --data-dir "$dir/dev" --agents 2 --runtime process --resources 'cpus:2;mem:4096;disk:4096' \
    --proxy off >"$dir/dev.log" 2>&1 &
pids+=($!)
wait_for 30 "cluster" curl -fsS http://127.0.0.1:8080/ready
mkdir "$dir/work"
cp tests/peers/full/toil_workflow.py "$dir/work"
cd "$dir/work"
# Toil then names its executor by the whole path in the virtual environment.
export TOIL_CHECK_ENV=True
HOME=$dir timeout 300 python toil_workflow.py "$dir/store" --batchSystem mesos --mesosEndpoint 127.0.0.1:8080 \
    --workDir "$dir/work" --retryCount 0 >"$dir/result" 2>"$dir/toil.log" || { tail -n 60 "$dir"/*.log; exit 1; }
cat "$dir/result"
[ "$(cat "$dir/result")" = "sum 71820100 from 6 jobs in executors" ]
