#!/bin/bash
# Lets HAProxy send requests to an app while it is upgraded and scaled. haproxy.py configures it from the event stream, as
# marathon-lb does. Exits with 77 if HAProxy is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

install_from_debian 'has_programs haproxy python3' haproxy python3 ||
    not_run "haproxy is not installed (Debian: apt-get install haproxy python3)"

platformd=$(binary_under_test)

port=$(free_port)
start_dev --agents 2
python3 tests/peers/haproxy.py "$PLATFORMD_URL" "$dir" >"$dir/haproxy.log" 2>&1 &
pids+=($!)

# The app ignores SIGTERM and answers until it is killed, since HAProxy needs a moment to leave it out.
deploy() { # deploy GREETING INSTANCES
    cat >"$dir/web.json" <<JSON
{"id": "/web", "cmd": "trap '' TERM; exec /proc/\$PPID/exe hello", "taskKillGracePeriodSeconds": 2, "cpus": 0.1, "mem": 32,
 "instances": $2, "env": {"GREETING": "$1"},
 "ports": [$port], "labels": {"HAPROXY_GROUP": "external"},
 "healthChecks": [{"protocol": "HTTP", "intervalSeconds": 1}]}
JSON
    "$platformd" deploy --url "$PLATFORMD_URL" "$dir/web.json" >"$dir/deploy.log" 2>&1 ||
        { cat "$dir"/*.log >&2; exit 1; }
}
answer() { curl -fsS --max-time 5 "http://127.0.0.1:$port/"; }
answers() { answer | grep -q "$1"; }

deploy first 2
wait_for 10 "HAProxy sends requests to the app" answers first
(
    while [ ! -e "$dir/done" ]; do
        answer >/dev/null 2>>"$dir/failed" || echo "a request failed" >>"$dir/failed"
        echo >>"$dir/sent"
        sleep 0.01
    done
) &
requests=$!
pids+=("$requests")
deploy second 2
deploy second 4
deploy second 1
wait_for 10 "HAProxy knows the new version only" answers second
touch "$dir/done"
wait "$requests"
if [ -s "$dir/failed" ]; then
    echo "error: requests failed:" >&2
    tail -n 20 "$dir/failed" "$dir"/*.log >&2
    exit 1
fi
echo "$(haproxy -v | head -n 1 | cut -d' ' -f1-3) answered $(wc -l <"$dir/sent") requests during an upgrade and while scaling"
