#!/bin/bash
# Upgrades a running cluster of release fcb3dba as docs/reference/compatibility.md describes: three masters, and an agent
# with processes and a container. No task may restart. Builds that release from git, unless FCB3DBA_BINARY names its binary.
# Exits with 77 if Docker, jq, a static busybox or the commit is missing.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
. tests/peers/common.bash

docker info >/dev/null 2>&1 || not_run "Docker is not available"
command -v jq >/dev/null || not_run "jq is not installed (Debian: apt-get install jq)"
busybox=$(command -v busybox) || not_run "busybox is not installed (Debian: apt-get install busybox-static)"

old=${FCB3DBA_BINARY:-}
if [ -z "$old" ]; then
    git cat-file -e fcb3dba 2>/dev/null || not_run "the commit fcb3dba is not in this repository"
    mkdir "$dir/source"
    git archive fcb3dba | tar -x -C "$dir/source"
    target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/fcb3dba
    (cd "$dir/source" && cargo build --locked -q --target-dir "$target")
    old=$target/debug/platformd
fi
new=$(binary_under_test)

image=platformd-test/first-release:$$
clean_up() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait
    for run in "$dir"/agent/tasks/*/run; do
        [ -e "${run%run}exit" ] || kill "$(jq .task.pid "$run" 2>/dev/null)" 2>/dev/null || true
    done
    docker ps -aq --filter "ancestor=$image" | xargs -r docker rm -f >/dev/null
    docker rmi "$image" >/dev/null || true
    stop
}
trap clean_up EXIT
mkdir -p "$dir/image/bin"
cp "$busybox" "$dir/image/bin/sh"
cp "$busybox" "$dir/image/bin/sleep"
tar -C "$dir/image" -c . | docker import - "$image" >/dev/null

http=("$(free_port)" "$(free_port)" "$(free_port)")
cluster=("127.0.0.1:$(free_port)" "127.0.0.1:$(free_port)" "127.0.0.1:$(free_port)")
masters=$(IFS=, && echo "${cluster[*]}")
(umask 077 && touch "$dir/cluster.secret" "$dir/agent.secret")
"$old" secret create >"$dir/cluster.secret"
"$old" secret agent --cluster-secret-file "$dir/cluster.secret" >"$dir/agent.secret"

start_masters() { # start_masters BINARY FLAG...
    master_pids=()
    for n in 0 1 2; do
        "$1" master --data-dir "$dir/master$n" --http "127.0.0.1:${http[n]}" --cluster "${cluster[n]}" \
            --masters "$masters" --cluster-secret-file "$dir/cluster.secret" --agent-timeout 60s "${@:2}" \
            >>"$dir/master$n.log" 2>&1 &
        master_pids+=($!)
        pids+=($!)
    done
}
start_agent() { # start_agent BINARY FLAG...
    "$1" agent --data-dir "$dir/agent" --http 127.0.0.1:0 --masters "$masters" --hostname localhost \
        --resources 'cpus:4;mem:2048' --cluster-secret-file "$dir/agent.secret" "${@:2}" >>"$dir/agent.log" 2>&1 &
    agent_pid=$!
    pids+=($!)
}
end() {
    kill "$@"
    wait "$@" || true
}
api() { curl -fsS -H 'Content-Type: application/json' "http://127.0.0.1:${http[0]}$1" "${@:2}"; }
holds() { api "$1" | jq -e "$2"; }
deploy() { # deploy APP JSON
    wait_for 60 "a change of $1" api "/v2/apps/$1" -X PUT -d "$2"
    wait_for 60 "the deployment of $1" holds /v2/deployments 'length == 0'
}
# The ids of all tasks, the pids of the processes that have not ended, and the id and start of the container.
tasks() {
    api /v2/tasks | jq -r '.tasks[] | "\(.id) \(.state)"' | sort
    for run in "$dir"/agent/tasks/*/run; do
        [ -e "${run%run}exit" ] || ps -o pid= -p "$(jq .task.pid "$run")"
    done
    docker ps -q --filter "ancestor=$image" | xargs docker inspect -f '{{.Id}} {{.State.StartedAt}}'
}

small='"cpus": 0.1, "mem": 32, "portDefinitions": []'
check='"healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}, "intervalSeconds": 2, "timeoutSeconds": 1}]'
start_masters "$old"
start_agent "$old"
deploy plain "{\"cmd\": \"exec sleep 600\", \"instances\": 2, $small}"
deploy checked "{\"cmd\": \"exec sleep 600\", $check, $small}"
deploy container "{\"cmd\": \"exec sleep 600\", \"container\": {\"type\": \"DOCKER\", \"docker\": {\"image\": \"$image\"}}, $small}"
tasks >"$dir/before"

end "${master_pids[@]}"
start_masters "$new" --dns off
wait_for 60 "the old agent is ready" holds /v1/agents '[.agents[].status] == ["ready"]'
deploy plain '{"instances": 3}'
deploy plain '{"instances": 2}'
tasks | diff "$dir/before" -
echo "ok: the old agent starts and stops tasks for new masters"

end "$agent_pid"
start_agent "$new" --dns off --proxy off
wait_for 60 "the new agent is ready" holds /v1/agents '[.agents[] | .status == "ready" and .version != "0.1.0"] == [true]'
agent_http=$(api /v1/agents | jq -r '.agents[0].http')
all_ready() { curl -fsS "http://$agent_http/v1/tasks" | jq -e '[.tasks[].ready] == [true, true, true, true]'; }
wait_for 60 "the adopted tasks are ready" all_ready
tasks | diff "$dir/before" -
echo "ok: the new agent has adopted all tasks"

for app in plain checked container; do deploy "$app" '{"env": {"NEW": "1"}}'; done
tasks >"$dir/after"
if grep -Fxf "$dir/before" "$dir/after" || [ "$(wc -l <"$dir/after")" != "$(wc -l <"$dir/before")" ]; then
    echo "error: the adopted tasks were not all replaced" >&2
    exit 1
fi
echo "ok: upgrades replace the adopted tasks"
