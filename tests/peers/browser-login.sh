#!/bin/bash
# Logs in to the web UI over HTTPS with passwords and tokens, and releases a brake: see browser_login.py.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/browser.bash

https=127.0.0.1:$(free_port)
(umask 077 && echo "ann:pass wörd" >"$dir/credentials")
prepare_cluster
start_https_master() {
    start_role master --http off --https "$https" --http-credentials "$dir/credentials" --audit-log "$dir/audit"
    wait_for 30 "master" curl -fsS --cacert "$dir/master/ca.pem" "https://$https/ready"
}
api() { # api METHOD PATH [BODY]
    curl -fsS --cacert "$dir/master/ca.pem" -u "$(cat "$dir/credentials")" -X "$1" "https://$https$2" \
        ${3:+--json "$3"}
}
api_has() { api GET "$1" | grep -F "$2"; }
browse() { python3 -B tests/peers/browser_login.py "$1" "$driver" "https://$https" "$dir" "$screenshots"; }

start_https_master
start_agent --resources "cpus:4;mem:4096;$task_ports"
# Tasks outlive their agent, so they end with the directory.
app="\"cpus\": 0.1, \"mem\": 32, \"cmd\": \"while test -d $dir; do echo tick \$((n += 1)); sleep 0.3; done\""
api PUT /v2/apps/shop/web "{$app}" >/dev/null
api PUT /v2/apps/bank/ledger "{$app}" >/dev/null
browse roles
api DELETE '/v2/apps/shop/cart?force=true' >/dev/null

api GET /v1/backup >"$dir/backup"
api PUT /v2/apps/shop/web '{"env": {"A": "upgraded"}, "upgradeStrategy": {"minReadySeconds": 0}}' >/dev/null
api PUT /v2/apps/shop/new "{$app}" >/dev/null
wait_for 60 "the new app" api_has /v2/apps/shop/new '"tasksRunning":1'
wait_for 60 "the upgrade" api_has /v2/apps/shop/web '"deployments":[]'
kill "${pid_of[master]}"
wait "${pid_of[master]}" || true
"$platformd" backup restore "$dir/backup" --data-dir "$dir/master" >/dev/null
start_https_master
browse brake
