#!/bin/bash
# Uses a master that serves only HTTPS with unmodified clients and tokens of the scope /shop: Marathon's Python client and
# python-consul (see tls_clients.py), and Prometheus.
# Exits with 77 if they are not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
. tests/peers/prometheus.bash

if ! exclusively pip python3 -m pip install -q --target "$dir/python" marathon==0.13.0 python-consul==1.1.0 >"$dir/pip.log" 2>&1; then
    not_run "marathon and python-consul cannot be installed (needs python3 with pip, and PyPI)"
fi

platformd=$(binary_under_test)
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE
umask 077
"$platformd" secret create >"$dir/cluster.secret"
"$platformd" secret agent --cluster-secret-file "$dir/cluster.secret" >"$dir/agent.secret"
echo "ann:$("$platformd" secret create)" >"$dir/credentials"
https=$(free_port) web=$(free_port)
prepare_cluster
unset PLATFORMD_URL
start_role master --http off --https "127.0.0.1:$https" --cluster-secret-file "$dir/cluster.secret" --http-credentials "$dir/credentials"
start_agent --cluster-secret-file "$dir/agent.secret"
wait_for 20 "the authority" test -e "$dir/master/ca.pem"
fingerprint=$(openssl x509 -in "$dir/master/ca.pem" -noout -fingerprint -sha256)
"$platformd" login "https://localhost:$https" --fingerprint "${fingerprint#*=}" <"$dir/credentials" >/dev/null
"$platformd" ca >"$dir/ca.pem"

# Tasks outlive their agent, so these have a time limit for the case that this script fails.
for app in /shop/web /bank/web; do
    printf '{"id": "%s", "cpus": 0.1, "mem": 16, "ports": [0], "cmd": "exec timeout 120 %s hello"}\n' "$app" "$platformd" \
        >"$dir/app.json"
    "$platformd" deploy "$dir/app.json" --detach >>"$dir/commands.log" 2>&1
done
{
    "$platformd" kv put bank/pin 1234
    "$platformd" token create deployer --role deployer --scope /shop >"$dir/deployer.token"
    "$platformd" token create viewer --role viewer --scope /shop >"$dir/viewer.token"
    "$platformd" wait /shop/web
    "$platformd" wait /bank/web
} >>"$dir/commands.log" 2>&1 || { cat "$dir/commands.log" >&2; exit 1; }

access="tls_config: { ca_file: $dir/ca.pem }, authorization: { credentials_file: $dir/viewer.token }"
cat >"$dir/prometheus.yml" <<YAML
global: { scrape_interval: 1s, scrape_timeout: 1s }
scrape_configs:
  - { job_name: platformd, scheme: https, $access, static_configs: [{ targets: ["localhost:$https"] }] }
  - { job_name: anonymous, scheme: https, tls_config: { ca_file: $dir/ca.pem }, static_configs: [{ targets: ["localhost:$https"] }] }
  - job_name: apps
    marathon_sd_configs: [{ servers: ["https://localhost:$https"], refresh_interval: 1s, $access }]
    relabel_configs: [{ source_labels: [__meta_marathon_app], target_label: app }]
YAML
prometheus --config.file="$dir/prometheus.yml" --storage.tsdb.path="$dir/data" \
    --web.listen-address="127.0.0.1:$web" >"$dir/prometheus.log" 2>&1 &
pids+=($!)

PYTHONPATH=$dir/python python3 tests/peers/tls_clients.py "$https" "$dir"

has_value() { # has_value QUERY VALUE
    curl -fsS --get --data-urlencode "query=$1" "http://127.0.0.1:$web/api/v1/query" | grep -q "\"value\":\[[0-9.]*,\"$2\"\]"
}
wait_for 30 "scrape with the token" has_value 'up{job="platformd"}' 1
wait_for 10 "refused scrape without it" has_value 'up{job="anonymous"}' 0
wait_for 10 "metrics of /shop/web" has_value 'count(count by (app) ({job="platformd",app="/shop/web"}))' 1
wait_for 10 "the task of /shop/web" has_value 'count(up{job="apps",app="/shop/web"})' 1
wait_for 1 "nothing of /bank" has_value 'count({app=~"/bank.*"}) or vector(0)' 0
echo "Prometheus scraped the master and found the task over HTTPS, and saw nothing outside its scope"
"$platformd" delete /shop/web /bank/web --yes >>"$dir/commands.log" 2>&1
