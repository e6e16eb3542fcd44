#!/bin/bash
# examples/compose gives the same answers under Compose, under `platformd dev` and on two agents. An upgrade of its web app
# fails no request, and its rows survive an upgrade of the database. full/compose.sh checks more.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/compose/shop.bash
source tests/peers/compose/shop.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/compose.sh

start_hosts 3
copy_example "$dir/shop"
copy_example "$dir/laptop"

# Machine 3 does not belong to the cluster, and works at the same time.
(
    cd "$dir/laptop"
    check_compose 3
    # shellcheck disable=SC2016 # The inner shell expands it.
    here_on 3 env "XDG_CONFIG_HOME=$dir/laptop/.config" sh -c 'echo $$ >/run/dev.pid; exec platformd dev compose.yaml' >"$dir/dev.log" 2>&1 &
    wait_for 180 "the shop answers under dev" get 3 /health --fail
    expect "the answers under dev" "$expected_answers" answers 3 3
    on 3 kill "$(cat "$dir/machine-3/run/dev.pid")"
    wait $! || fail "dev has failed"
    expect "dev leaves no container running" "" on 3 docker ps --quiet
) &
laptop=$!

cd "$dir/shop"
start_cluster
check_first_deployment
check_upgrade_of_web
check_upgrade_of_database
wait "$laptop"
echo "all checks passed"
