#!/bin/bash
# Runs 1,000 tasks with unmodified pymesos across a kill of the leader (pymesos_tasks.py), and then a framework that speaks
# protobuf with Mesos' own message classes (mesos_protobuf.py). Exits with 77 if these cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

if ! install_from_conda_forge python=3.10 || ! {
    exclusively pip python -m pip install -q pymesos==0.3.15 protobuf==3.20.3 &&
        exclusively pip python -m pip install -q --no-deps mesos.interface==1.7.2
} >"$dir/pip.out" 2>&1; then
    echo "cannot install Python 3.10 with pymesos and mesos.interface (needs micromamba, conda-forge, PyPI and a C compiler)"
    exit 77
fi

platformd=$(binary_under_test)
apis=() clusters=() masters=()
for n in 0 1 2; do apis[n]=127.0.0.1:$(free_port) clusters[n]=127.0.0.1:$(free_port); done
all_masters=${clusters[0]},${clusters[1]},${clusters[2]}
export PLATFORMD_URL=http://${apis[0]},http://${apis[1]},http://${apis[2]}
for n in 0 1 2; do
    "$platformd" master --data-dir "$dir/master$n" --http "${apis[n]}" --cluster "${clusters[n]}" --masters "$all_masters" \
        --dns off >"$dir/master$n.log" 2>&1 &
    masters[n]=$!
    pids+=($!)
done
for n in 0 1; do
    "$platformd" agent --data-dir "$dir/agent$n" --http 127.0.0.1:0 --masters "$all_masters" --hostname localhost \
        --runtime process --proxy off --dns off --resources "cpus:2;mem:1024;$task_ports" >"$dir/agent$n.log" 2>&1 &
    pids+=($!)
done
has_agents() { [ "$(curl -fsS "http://${apis[0]}/v1/agents" | grep -o '"status":"ready"' | wc -l)" = 2 ]; }
wait_for 60 "the agents" has_agents

fail() {
    tail -n 20 "$dir"/*.log >&2
    exit 1
}
python tests/peers/mesos_protobuf.py "$platformd" "${apis[@]}" || fail
python tests/peers/pymesos_tasks.py "$dir/runs" "${apis[0]}=${masters[0]}" "${apis[1]}=${masters[1]}" "${apis[2]}=${masters[2]}" || fail
