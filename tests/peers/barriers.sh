#!/bin/bash
# In a cluster that was installed by hand, the same services reach each other as under Compose, on one host and on two. No
# private port answers another machine, and a password in a command stays a secret.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/barriers.sh

start_hosts 3
for number in 1 2 3; do on "$number" ip address add "2001:db8::$number/64" dev eth0 nodad; done
ip address add 2001:db8::fe/64 dev hub nodad
mkdir "$dir/shop" "$dir/outside" "$dir/cache"
cp tests/peers/compose/barriers.yaml "$dir/shop/compose.yaml"
cd "$dir/shop"
echo outside >"$dir/outside/index.html"
busybox httpd -f -p 8000 -h "$dir/outside" &
pids+=($!)

export PLATFORMD_URL=http://198.51.100.1:8080
on 1 platformd master --insecure --data-dir /var/lib/master --http 198.51.100.1:8080 --cluster 198.51.100.1:5050 --dns off \
    >"$dir/master.log" 2>&1 &
start_agent() { # start_agent NUMBER [VARIABLE=VALUE]
    # shellcheck disable=SC2016 # The inner shell expands it.
    on "$1" sh -c 'echo $$ >/run/agent.pid; exec env "$@"' sh "${@:2}" "$binary" agent --insecure --data-dir /var/lib/agent \
        --masters 198.51.100.1:5050 --hostname "198.51.100.$1" --http "198.51.100.$1:5051" >>"$dir/agent-$1.log" 2>&1 &
    agent=$!
}
start_agent 1
wait_for 60 "an agent is ready" has_count 1 agents '"status": "ready"'

services=(admin api cron db web)
compose_place() { echo "3 shop-$1-1"; }
cluster_place() { for number in 1 2; do container "$number" "/shop/$1" | sed "s/^/$number /"; done; }
inside() { # inside PLACE SERVICE COMMAND...
    local number id
    read -r number id < <("$1" "$2")
    on "$number" docker exec "$id" "${@:3}"
}
# The names of those who answer at these hosts.
# shellcheck disable=SC2016 # The shell of the container expands it.
answers() { inside "$1" "$2" sh -c 'for it; do busybox timeout 3 busybox wget -qO- "http://$it/" 2>/dev/null & done; wait' sh "${@:3}" | sort -u | xargs; }
# Every address that a service has, or that any service gets for a name.
addresses() {
    for service in "${services[@]}"; do
        # shellcheck disable=SC2016 # The shell of the container expands it.
        inside "$1" "$service" sh -c 'busybox ip -4 address show scope global
            for it; do busybox timeout 3 busybox nslookup -type=a "$it." & done; wait' sh "${services[@]}" 2>/dev/null &
    done | matching -oE '(inet|Address:) [0-9.]+(/|$)' | tr -dc '0-9.\n' | sort -u
}
pairs() { # pairs PLACE
    local all
    mapfile -t all < <(addresses "$1")
    for service in "${services[@]}"; do
        echo "$service by name: $(answers "$1" "$service" "${services[@]}")" &
        echo "$service by address: $(answers "$1" "$service" "${all[@]}" 198.51.100.254:8000)" &
    done | sort
}
expected="admin by address: admin cron outside
admin by name: admin cron
api by address: api cron db outside web
api by name: api cron db web
cron by address: admin api cron db outside
cron by name: admin api cron db
db by address: api cron db
db by name: api cron db
web by address: api outside web
web by name: api web"
# A busy machine may miss an answer, but a barrier must hold at the first attempt.
has_pairs() {
    local found line name
    found=$(pairs "$1")
    while read -r line; do
        for name in ${line#*:}; do
            [[ "$(grep "^${line%%:*}:" <<<"$expected") " == *" $name "* ]] || { echo "$line" >>"$dir/too-many" && return; }
        done
    done <<<"$found"
    echo "$found" | xargs && [ "$found" = "$expected" ]
}
expect_pairs() { # expect_pairs WHAT PLACE
    : >"$dir/too-many"
    wait_for 90 "$1" has_pairs "$2"
    expect "$1" "" cat "$dir/too-many"
}
get() { curl -fsg --noproxy '*' --max-time "${seconds:-10}" "http://$1/" "${@:2}"; }
is_closed() { seconds=2 get "$1" || echo closed; }

quietly here_on 3 docker-compose up --wait
expect_pairs "the pairs under Compose" compose_place
expect "Compose publishes no port of an internal service" closed is_closed 198.51.100.3:5432
quietly here_on 3 docker-compose down

# As an earlier release has stored it.
sed -E 's/, networks: \[[a-z, ]*\]//; /^networks:/,$d' compose.yaml >merged.yaml
quietly platformd deploy merged.yaml
containers=$(on 1 docker ps --quiet | sort)
quietly platformd deploy compose.yaml
expect "recording the networks restarts nothing" "$containers" eval 'on 1 docker ps --quiet | sort'
wait_for 30 "the agent has the barriers" on 1 sh -c 'nft list ruleset | grep -q project_barriers'
expect_pairs "the same pairs on one host" cluster_place
quietly platformd restart shop/web
sleep 5 # The probes of a new container take so long to give up.
complaints() { platformd status || true; cat "$dir/agent-1.log"; }
expect "the barriers are not taken for a firewall" 0 count_matching 'a firewall' complaints
host_port=$(get 198.51.100.1:8080/v2/apps/shop/db | jq '.app.tasks[0].ports[0]')
for port in 5432 "$host_port"; do expect "port $port of the internal service is closed" closed is_closed "198.51.100.1:$port"; done
expect "a neighbour reaches its private port" db answers cluster_place api 198.51.100.1:5432
expect "and no other service" "" answers cluster_place web 198.51.100.1:5432 "198.51.100.1:$host_port"
expect_match "a job has the networks of its app" '*api*no db*' platformd job run shop.probe --like /shop/web -- \
    sh -c 'busybox wget -qO- http://api/; busybox timeout 2 busybox wget -qO- http://db/ || echo no db'
expect_match "nslookup needs no final dot" '*Address*' inside cluster_place web busybox nslookup -type=a api

start_agent 2
wait_for 60 "two agents are ready" has_count 2 agents '"status": "ready"'
jq -n '{services: {web: 2, db: 2, admin: 2, api: 1, cron: 1} |
    map_values({deploy: {placement: {constraints: ["node.hostname == m\(.)"]}}})}' >two-hosts.yaml
quietly platformd deploy compose.yaml two-hosts.yaml
expect "three services are on the second host" 3 count_lines on 2 docker ps --quiet
expect_pairs "the same pairs on two hosts" cluster_place
expect "no other service reaches the private port on another host" "" answers cluster_place web 198.51.100.{1,2}:5432
quietly platformd delete shop --yes

cd "$dir/cache"
# shellcheck disable=SC2016 # Compose's variables.
echo 'services: {redis: {image: "redis:7.4", command: "redis-server --requirepass ${REDIS_PASSWORD}", ports: ["6379:6379"],
    healthcheck: {test: "redis-cli -a ${REDIS_PASSWORD} ping | busybox grep PONG", interval: 1s}}}' >compose.yaml
expect_failure "a missing password is an error" '*REDIS_PASSWORD is not set*' platformd deploy .
REDIS_PASSWORD=pl4nted-pw quietly platformd deploy .
quietly platformd deploy .
expect_match "without .env, Redis keeps its password" 'NOAUTH*' redis-cli -h 198.51.100.1 ping
expect "which is that of the variable" PONG redis-cli -h 198.51.100.1 --no-auth-warning -a pl4nted-pw ping
expect "and is in no definition" 0 count_matching pl4nted get 198.51.100.1:8080/v2/apps
quietly platformd delete cache --yes

server() { # server NAME FIELDS
    jq -n --arg id "$1" --arg dir "$dir/outside" '{$id, cmd: "exec busybox httpd -f -p $PORT0 -h \($dir)", cpus: 0.01, mem: 32,
        portDefinitions: [{port: 0}], constraints: [["hostname", "IS", "198.51.100.2"]]} + '"$2"
}
{
    server public '{}'
    server fixed '{portDefinitions: [{port: 31999}], requirePorts: true, labels: {PLATFORMD_0_PRIVATE: "true"},
        upgradeStrategy: {minimumHealthCapacity: 0, maximumOverCapacity: 0}}'
    server listed '{labels: {PLATFORMD_0_ALLOW_FROM: "192.0.2.1"}}'
    # shellcheck disable=SC2016 # The shell of the container expands it.
    server contained '{cmd: "echo outside >/tmp/index.html; exec busybox httpd -f -p $PORT0 -h /tmp",
        container: {docker: {image: "busybox"}}, labels: {PLATFORMD_0_PRIVATE: "true"}}'
} | jq --slurp . >servers.json
quietly platformd deploy servers.json
port_of() { get "198.51.100.1:8080/v2/apps/$1" | jq '.app.tasks[0].ports[0]'; }
for app in fixed listed contained; do
    wait_for 30 "a machine of the cluster reaches $app" on 1 curl -fs --max-time 2 "198.51.100.2:$(port_of "$app")"
    for host in 198.51.100.2 '[2001:db8::2]'; do expect "$app is closed at $host" closed is_closed "$host:$(port_of "$app")"; done
done
quietly platformd settings set trusted-networks 2001:db8::fe
wait_for 30 "an admitted client reaches a private port" get "[2001:db8::2]:31999"
expect "others still do not" closed is_closed 198.51.100.2:31999
expect "admitting it has closed no other port" outside get "198.51.100.2:$(port_of public)"

on 2 kill "$(cat "$dir/machine-2/run/agent.pid")"
wait "$agent"
mkdir "$dir/no-nft"
ln -s "$(command -v busybox)" "$dir/no-nft"
start_agent 2 "PATH=$dir/no-nft"
says() { { platformd "${@:2}" 2>&1 || true; } | grep -F "$1"; }
wait_for 60 "an agent without nft needs attention" says "the private ports of /contained and 2 more are open to all" status
quietly platformd restart fixed
quietly platformd update listed --env VERSION=2
echo "ok: its apps still restart and upgrade"
server late '{labels: {PLATFORMD_0_PRIVATE: "true"}}' | quietly platformd deploy - --detach
wait_for 30 "it gets no newly private port" says "cannot close private ports" explain late
echo "all checks passed"
