#!/bin/bash
# Runs Socket.IO with long polling on two instances: without sticky sessions, with them, and through an upgrade.
# Exits with 77 if python-socketio cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
. tests/peers/socketio.bash
platformd=$(binary_under_test)
. tests/peers/front_door.bash

start_master --service-ports "$service_ports"
# shellcheck disable=SC2119
start_ingress_agent
url=http://127.0.0.1:$http
"$platformd" run --name chat --port "$(free_port)" --instances 2 --host chat.test --env VERSION=1 -- "${chat[*]} serve" \
    >"$dir/commands.log" 2>&1 || fail "the app did not start"
expect_match "without --sticky" '[0-5] of 10 *' "${chat[@]}" connects "$url"
"$platformd" update chat --sticky >>"$dir/commands.log" 2>&1 || fail "the app did not become sticky"
expect_match "with --sticky" '10 of 10 clients got 5 answers, from 2 instances' "${chat[@]}" connects "$url"
expect_match "through an upgrade" '6 clients got *' "${chat[@]}" upgrade "$url" "$platformd" update chat --env VERSION=2
