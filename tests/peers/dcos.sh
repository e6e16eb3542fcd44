#!/bin/bash
# Definitions from DC/OS run unchanged: containers on another host reach a named VIP, from a bridge and from the host's network.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/dcos.sh

start_hosts 2
export PLATFORMD_URL=http://198.51.100.1:8080
on 1 platformd master --insecure --data-dir /var/lib/master --http 198.51.100.1:8080 --cluster 198.51.100.1:5050 --dns off \
    >"$dir/master.log" 2>&1 &
for number in 1 2; do
    on "$number" platformd agent --insecure --data-dir /var/lib/agent --masters 198.51.100.1:5050 --hostname "198.51.100.$number" \
        --http "198.51.100.$number:5051" >"$dir/agent-$number.log" 2>&1 &
done
wait_for 60 "two agents are ready" has_count 2 agents '"status": "ready"'

app() { # app NAME HOST NETWORK [VIP]
    jq -n --arg id "$1" --arg host "198.51.100.$2" --argjson network "$3" --arg vip "${4:-}" '{$id, cpus: 0.01, mem: 32,
        cmd: "echo \($id) >/tmp/index.html; exec busybox \(if $vip == "" then "sleep 600" else "httpd -f -p 80 -h /tmp" end)",
        networks: [$network], constraints: [["hostname", "IS", $host]], container: {docker: {image: "busybox"}}}
        | if $vip == "" then . else .container.portMappings = [{containerPort: 80, labels: {VIP_0: $vip}}] end'
}
dcos='{"mode": "container", "name": "dcos"}'
{
    app orders 1 "$dcos" /shop/orders:8080
    app blue 1 "$dcos" /web:8080
    app green 2 "$dcos" /web:8080
    app bridged 2 "$dcos"
    app on-host 2 '{"mode": "host"}'
} | jq --slurp . | quietly platformd deploy -

get() { on 2 docker exec "$(container 2 "/$1")" busybox timeout 5 busybox wget -qO- "http://$2.marathon.l4lb.thisdcos.directory:$3/"; }
all_answers() { for _ in $(seq 24); do get "$@"; done | sort -u | xargs; }
for client in bridged on-host; do
    wait_for 30 "$client reaches a VIP" get "$client" shoporders 8080
    expect "which leads to its app" orders get "$client" shoporders 8080
    expect "two apps share another VIP with the same port" "blue green" all_answers "$client" web 8080
    expect_failure "another port is refused" '*refused*' get "$client" web 81
done
is_closed() { curl -fs --noproxy '*' --max-time 2 "198.51.100.1:$1" || echo closed; }
for port in $(curl -fs --noproxy '*' "$PLATFORMD_URL/v2/apps/orders" | jq '.app | .ports[0], .tasks[0].ports[0]'); do
    expect "a port that had no host port is closed to other machines" closed is_closed "$port"
    expect "and open to the cluster" orders on 2 curl -fs --noproxy '*' --max-time 10 "198.51.100.1:$port"
done
quietly platformd scale blue 0
expect "an app without instances gets no connections" green all_answers bridged web 8080
echo "all checks passed"
