#!/bin/bash
# Releases a service with data from a slow registry: with a mistyped tag, a right one, a moved one, a failing check, and a
# failing migration. Exits with 77 without Docker, or if a program is not installed and cannot be.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash
. tests/peers/registry.bash
require python3:python3

trap 'end_processes; remove_containers_and_images; stop' EXIT
start_registry
front=127.0.0.1:$(free_port)
images=$front/$project
python3 tests/peers/full/pulls.py "$dir" "${front#*:}" "$registry_port" >"$dir/front.out" 2>&1 &
pids+=($!)
wait_for 20 "proxy of the registry" curl -sS "http://$front/v2/"
mkdir "$dir/docker" "$dir/secrets"
docker_config "$front" >"$dir/docker/config.json"
start_master
# shellcheck disable=SC2119 # Its flags are optional, and this agent needs none.
start_docker_agent

port=$(free_port)
cat >"$dir/compose.yaml" <<YAML
name: shop
services:
  db:
    image: $images/slow:\${TAG:-2}
    command: [sh, -c, "echo opening the data; exec sh /run"]
    environment: {PORT0: "$port", TZ: "\${ZONE:-UTC}"}
    healthcheck: {test: "\${CHECK:-exit 0}", interval: 1s, start_period: 12s}
    volumes: ["data:/store"]
    network_mode: host
    stop_grace_period: 0s
  migrate:
    profiles: [more]
    image: $images/slow:1
    command: [sh, -c, "echo run >>/runs/log; busybox wc -l /runs/log; [ \$\$(busybox wc -l </runs/log) = 3 ]"]
    user: "0"
    volumes: ["runs:/runs"]
    network_mode: host
  worker:
    profiles: [more]
    image: $images/slow:1
    command: [sleep, "1000"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    network_mode: host
    stop_grace_period: 0s
volumes: {data: {}, runs: {}}
YAML

# deploy STATUS FLAG...
deploy() {
    local status=0
    DOCKER_CONFIG=$dir/docker "$binary" deploy "$dir/compose.yaml" --with-registry-auth --timeout 3m "${@:2}" \
        >"$dir/deploy.out" 2>&1 || status=$?
    tee -a "$dir/deploys.out" <"$dir/deploy.out"
    [ "$status" = "$1" ]
}
printed() { grep -F -- "$1" "$dir/deploy.out"; }
task() { api "/v2/apps/$1/tasks" | jq -r '.tasks[].id'; }
serves() { [ "$(curl -sS -m 2 "http://127.0.0.1:$port/")" = "$1 1001" ]; }
has_status() { has "/v1/apps?app=/shop/$1" ".apps[0].status == \"$2\""; }

push slow:1 one
push slow:2 two 10240
TAG=1 check "the first release starts" deploy 0

survives_typo() {
    local before
    before=$(task shop/db)
    TAG=typo deploy 6
    printed 'the old version keeps running'
    [ "$(task shop/db)" = "$before" ]
    serves one
}
check "a mistyped tag stops nothing" survives_typo

survives_typo_in_json() {
    local before stops_first='.upgradeStrategy = {minimumHealthCapacity: 0, maximumOverCapacity: 0}'
    echo "${login#*:}" | "$binary" registry login "$front" --username "${login%%:*}"
    run deploy "$(app bot "$images/slow:1" "$stops_first")"
    before=$(task bot)
    (run deploy "$(app bot "$images/slow:typo" "$stops_first")" 2>&1 || true) | grep -F 'manifest unknown'
    [ "$(task bot)" = "$before" ]
}

while true; do
    if curl -fsS -m 2 -o /dev/null "http://127.0.0.1:$port/" 2>/dev/null; then date +%s%3N; fi
    sleep 0.1
done >"$dir/answers" &
pids+=($!)
began=$SECONDS
check "a right tag is deployed" deploy 0
took=$((SECONDS - began))
check "deploy shows the pull" printed pulling
check "the new image serves" soon serves two
count=$(wc -l <"$dir/answers")
has_next_answer() { [ "$(wc -l <"$dir/answers")" -gt "$count" ]; }
wait_for 10 "an answer" has_next_answer
gap=$(awk 'NR > 1 && $1 - last > gap { gap = $1 - last } { last = $1 } END { print gap }' "$dir/answers")
check "it costs only the restart: $gap ms without an answer in $took s" test "$took" -ge 25 -a "$gap" -lt 10000

keeps_image() {
    push slow:2 three
    ZONE=CET deploy 0
    soon serves two
    run restart shop/db
    soon serves two
    deploy 0 --pull
    soon serves three
}
check "only --pull follows a moved tag" keeps_image

rolls_back_early() {
    local began=$SECONDS
    CHECK='echo no such table; exit 1' deploy 6
    [ $((SECONDS - began)) -lt 60 ]
    printed 'no such table'
    printed 'opening the data'
    printed '/shop/db: is down'
    printed 'start_period of 12 s'
    soon has_status db running
}
check "a failing check is explained, and rolled back within a minute" rolls_back_early

retries_only_on_request() {
    for runs in 1 2; do
        deploy 6 --profile more
        printed "$runs /runs/log"
        soon has_status migrate failed
        soon has_status worker pending
    done
    deploy 0 --profile more
    has_status migrate finished
    has_status worker running
}
check "a migration runs once for each deploy, and its worker waits" retries_only_on_request
check "a mistyped tag stops no app in Marathon's JSON either" survives_typo_in_json
cat "$dir/deploys.out"
finish
