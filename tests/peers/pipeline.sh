#!/bin/bash
# A pipeline with curl alone passes a good release and fails a crashing one, under load, and outlasts the leader.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
binary=$(binary_under_test)
command -v jq >/dev/null || not_run "jq is missing"

start_masters 3 --service-ports "$service_ports"
start_agent --proxy 127.0.0.1
end_all() {
    # The tasks outlive their agent. So does the proxy, which ends when its directory is removed.
    curl -s --max-time 30 -X DELETE "$standby/v2/groups?force=true&wait=true" >/dev/null || true
    stop
}
standby=$api_address
trap end_all EXIT
has_level() { curl -fs "$api_address/v1/index" | jq -e '.level >= 8'; }
wait_for 60 "the masters have a leader" has_level
leader=$(curl -fsS "$api_address/v2/leader" | jq -r .leader)
for at in 1 2 3; do if [ "${apis[at]}" = "$leader" ]; then victim=master$at; else standby=${apis[at]}; fi; done

definition() { # definition COMMAND
    jq -n --arg cmd "$1" '{$cmd, cpus: 0.1, mem: 64, instances: 2,
        healthChecks: [{protocol: "HTTP", path: "/", intervalSeconds: 1, timeoutSeconds: 20}]}'
}
server() { echo "${2:-true}; GREETING=$1 exec $binary hello"; }
put() { # put COMMAND [OPTION...]
    curl -sS --fail-with-body -X PUT "$standby/v2/apps/${app:-web}?wait=true${more:-}" -H 'Content-Type: application/json' \
        -d "$(definition "$1")" "${@:2}"
}
expect_match "a first release passes" '*deploymentId*' put "$(server one)"
port=$(curl -fsS "$standby/v2/apps/web" | jq '.app.ports[0]')
first=$(curl -fsS "$standby/v2/apps/web" | jq -r .app.version)
wait_for 30 "the app answers" curl -fs "127.0.0.1:$port"
while [ ! -e "$dir/done" ] && [ -d "$dir" ]; do curl -s -o /dev/null -w '%{http_code}\n' "127.0.0.1:$port" || true; sleep 0.02; done >"$dir/statuses" &
load=$!
pids+=("$load")

expect_match "a good release passes" '*deploymentId*' put "$(server two)" -H "If-Match: $first"
expect_match "and serves by then" 'two*' curl -fsS "127.0.0.1:$port"
expect_failure "a change of an old version is refused" '*412*Read it again*' put "$(server other)" -H "If-Match: \"$first\""
expect_failure "a crashing release fails with its cause" '*424*no database*has failed*' put 'echo no database; exit 1'
expect "and leaves no deployment" '[]' curl -fsS "$standby/v2/deployments"
for _ in first repeated; do app=new expect_failure "a new app that crashes fails" '*424*/new does not start*' put 'exit 1'; done
curl -fsS -X DELETE "$standby/v2/apps/new?wait=true" >/dev/null

held=$(server three "until [ -e $dir/go ]; do sleep 0.1; done")
more='&waitSeconds=1' expect_failure "a release without an end fails at the limit" '*424*has not ended within 1 s*' put "$held"
more='&force=true' put "$held # again" >"$dir/waited" 2>&1 &
waiting=$!
wait_for 30 "the release has begun" eval "curl -fs $standby/v2/apps/web | grep again"
kill -9 "${pid_of[$victim]}"
wait_for 60 "there is another leader" eval "curl -fs $standby/v2/leader | grep -v $leader"
touch "$dir/go"
wait "$waiting" || fail "the wait has not outlasted the leader: $(cat "$dir/waited")"
expect_match "a release outlasts the leader" 'three*' curl -fsS "127.0.0.1:$port"

touch "$dir/done"
wait "$load"
expect "none of $(wc -l <"$dir/statuses") requests was lost" 200 sort -u "$dir/statuses"
