#!/bin/bash
# Runs pgbench, redis-benchmark and a bulk stream against names of services: on Compose's network, on a project's network within one
# host, and between two hosts. The three take turns, and the result is the median of each round's ratio to Compose.
# The hosts are namespaces of this machine, so they share its cores. Needs what tests/peers/compose.sh needs.
#
# Usage: PLATFORMD_TEST_BINARY=target/release/platformd [ROUNDS=5] [TURN_SECONDS=2] [BRIDGE_FILTER=1] benches/compose/run.sh
# BRIDGE_FILTER=0 takes the firewall off Compose's bridge, as under Docker from 27.3 on.
set -euo pipefail
: "${PLATFORMD_TEST_BINARY:?name a release build}"
PLATFORMD_TEST_BINARY=$(realpath "$PLATFORMD_TEST_BINARY")
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
[ "${1:-}" = inside ] || install_and_isolate benches/compose/run.sh
rounds=${ROUNDS:-5} seconds=${TURN_SECONDS:-2}
networks=(compose one-host two-hosts)

start_hosts 2
on 1 sysctl -qw "net.bridge.bridge-nf-call-iptables=${BRIDGE_FILTER:-1}"
start_cluster
cd benches/compose
quietly here_on 1 docker-compose up --detach db cache source {postgres,redis,stream}-client-1
quietly platformd deploy compose.yaml

client() { # client NETWORK postgres|redis|stream COMMAND...
    case $1 in
    compose) on 1 docker exec "bench-$2-client-1-1" "${@:3}" ;;
    one-host) on 1 docker exec "$(container 1 "/bench/$2-client-1")" "${@:3}" ;;
    two-hosts) on 2 docker exec "$(container 2 "/bench/$2-client-2")" "${@:3}" ;;
    esac
}
for network in compose one-host; do
    wait_for 60 "the database answers" client "$network" postgres pg_isready
    quietly client "$network" postgres pgbench --initialize --scale 8
done

# Each of these prints operations per second.
postgres() {
    # The time includes connecting. If that takes all of it, pgbench succeeds without a rate.
    client "$1" postgres pgbench --no-vacuum --time "$seconds" "${@:2}" | awk '/^tps/ { print $3 }
        /actually processed: 0$/ { print "pgbench ran no transaction in its turn; on a busy machine, raise TURN_SECONDS" >"/dev/stderr" }'
}
redis() { client "$1" redis redis-benchmark -h cache --csv -t get -n "$2" "${@:3}" | awk -F '"' '/^"GET/ { print $4 }'; }
# redis-benchmark has no time limit. This number of requests keeps Compose busy for half of a turn.
requests=$(redis compose 50000 | awk -v seconds="$seconds" '{ printf "%d", $1 * seconds / 2 }')

cases=("pgbench, 8 clients" "pgbench --select-only, 8 clients" "pgbench --select-only, 1 client" "redis-benchmark GET, 50 clients"
    "one stream, MiB" "new connections, 8 clients")
measure() { # measure CASE NETWORK
    case $1 in
    0) postgres "$2" --client 8 ;;
    1) postgres "$2" --client 8 --select-only ;;
    2) postgres "$2" --client 1 --select-only ;;
    3) redis "$2" "$requests" ;;
    4) client "$2" stream python /stream.py source "$seconds" ;;
    5) redis "$2" $((1500 * seconds)) -k 0 -c 8 2>/dev/null ;;
    esac
}

declare -A rate
for round in $(seq "$rounds"); do
    for case in "${!cases[@]}"; do
        for turn in 0 1 2; do
            network=${networks[(round + turn) % 3]}
            rate[$network]=$(measure "$case" "$network")
            [ -n "${rate[$network]}" ] || fail "no result for ${cases[case]} on $network"
        done
        echo "${rate[compose]} ${rate[one-host]} ${rate[two-hosts]}" | tee -a "$dir/case-$case" | sed "s/^/round $round, ${cases[case]}: /" >&2
    done
done

median() { sort -g | awk -v format="$1" '{ all[NR] = $1 } END { printf format, (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2, all[1], all[NR] }'; }
ratio() { awk -v column="$2" '{ print $column / $1 }' "$dir/case-$1" | median '%.2f (%.2f to %.2f)'; }
echo "| | Compose, per second | One host | Two hosts |"
echo "|---|---|---|---|"
for case in "${!cases[@]}"; do
    echo "| ${cases[case]} | $(median %.0f <"$dir/case-$case") | $(ratio "$case" 2) | $(ratio "$case" 3) |"
done
