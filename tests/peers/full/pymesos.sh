#!/bin/bash
# Runs 1,000 tasks with unmodified pymesos across a kill of the leader (pymesos_tasks.py), and then a framework that speaks
# protobuf with Mesos' own message classes (mesos_protobuf.py). Exits with 77 if these cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash

if ! install_from_conda_forge python=3.10 || ! {
    exclusively pip python -m pip install -q pymesos==0.3.15 protobuf==3.20.3 &&
        exclusively pip python -m pip install -q --no-deps mesos.interface==1.7.2
} >"$dir/pip.out" 2>&1; then
    not_run "cannot install Python 3.10 with pymesos and mesos.interface (needs micromamba, conda-forge, PyPI and a C compiler)"
fi

platformd=$(binary_under_test)
start_masters 3
for n in 1 2; do start_agent "agent$n" --resources "cpus:2;mem:1024;$task_ports"; done
wait_for_agents 2

python tests/peers/full/mesos_protobuf.py "$platformd" "${apis[@]}" || fail "the framework with protobuf has failed"
python tests/peers/full/pymesos_tasks.py "$dir/runs" "${apis[1]}=${pid_of[master1]}" "${apis[2]}=${pid_of[master2]}" \
    "${apis[3]}=${pid_of[master3]}" || fail "the tasks of pymesos have failed"
