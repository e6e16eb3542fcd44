#!/bin/bash
# Checks the metrics of a master and an agent with promtool, and scrapes them with Prometheus. Prometheus also finds the
# tasks of an app through Marathon's API and through Consul's.
# Exits with 77 if Prometheus is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."

. tests/peers/common.bash
. tests/peers/prometheus.bash
platformd=$(binary_under_test)

# Only this script leaves DNS at its default port.
agent=$(free_port) web=$(free_port)
start_master --dns=
start_agent --http "127.0.0.1:$agent" --dns=
http=${api_address#*:}
wait_for 20 "metrics of the agent" curl -fsS "http://127.0.0.1:$agent/metrics"
# Creates request metrics.
for path in /v2/apps /v2/info /v2/queue /nowhere; do curl -s "http://127.0.0.1:$http$path" >/dev/null; done

for port in "$http" "$agent"; do
    output=$(curl -fsS "http://127.0.0.1:$port/metrics" | promtool check metrics 2>&1) ||
        { echo "error: promtool on port $port: $output" >&2; exit 1; }
    [ -z "$output" ] || { echo "error: promtool on port $port: $output" >&2; exit 1; }
done
echo "promtool accepts the metrics of master and agent"

cat >"$dir/prometheus.yml" <<YAML
global: { scrape_interval: 1s, scrape_timeout: 1s }
scrape_configs:
  - job_name: platformd
    static_configs: [{ targets: ["127.0.0.1:$http", "127.0.0.1:$agent"] }]
  - job_name: apps
    marathon_sd_configs: [{ servers: ["http://127.0.0.1:$http"], refresh_interval: 1s }]
    relabel_configs:
      - { source_labels: [__meta_marathon_port_index], regex: "0", action: keep }
      - { source_labels: [__meta_marathon_app_label_team], target_label: team }
YAML
# Debian builds Prometheus without its Consul client.
echo 'scrape_configs: [{ job_name: a, consul_sd_configs: [{ server: a }] }]' >"$dir/probe.yml"
has_consul=true
promtool check config "$dir/probe.yml" >/dev/null 2>&1 || install_from_conda_forge prometheus=2.34.0 || has_consul=false
$has_consul && cat >>"$dir/prometheus.yml" <<YAML
  - job_name: services
    consul_sd_configs: [{ server: "127.0.0.1:$http", tags: [metrics], refresh_interval: 1s }]
    relabel_configs:
      - { source_labels: [__meta_consul_service], target_label: service }
YAML
prometheus --config.file="$dir/prometheus.yml" --storage.tsdb.path="$dir/data" \
    --web.listen-address="127.0.0.1:$web" >"$dir/prometheus.log" 2>&1 &
pids+=($!)

query() { curl -fsS --get --data-urlencode "query=$1" "http://127.0.0.1:$web/api/v1/query"; }
has_value() { # has_value QUERY VALUE
    query "$1" | grep -q "\"value\":\[[0-9.]*,\"$2\"\]"
}
wait_for 30 "scrape of both" has_value 'sum(up{job="platformd"})' 2
wait_for 10 "leader in Prometheus" has_value 'platformd_leader' 1
wait_for 10 "requests in Prometheus" has_value 'count(platformd_api_requests_total{route="/v2/apps",code="200"})' 1
wait_for 10 "connected agent in Prometheus" has_value 'platformd_agent_connected' 1
echo "Prometheus scraped master and agent"

# Masters, as an app that has metrics.
app=$(printf '{"id": "/monitored", "cpus": 0.1, "mem": 64, "instances": 2, "ports": [0, 0],
    "labels": {"team": "core", "metrics": "tag"},
    "cmd": "exec %s master --data-dir data --http 127.0.0.1:$PORT0 --cluster 127.0.0.1:$PORT1"}' "$(realpath "$platformd")")
curl -fsS -H 'Content-Type: application/json' -d "$app" "http://127.0.0.1:$http/v2/apps" >/dev/null
wait_for 30 "scrape of both tasks" has_value 'sum(up{job="apps",team="core"})' 2
$has_consul && wait_for 30 "scrape of the service" has_value 'sum(up{job="services",service="monitored"})' 2
curl -fsS -X DELETE "http://127.0.0.1:$http/v2/apps/monitored?force=true" >/dev/null
wait_for 30 "end of the tasks" has_value 'count(up{job="apps"}) or vector(0)' 0
wait_for 30 "end of the service" has_value 'count(up{job="services"}) or vector(0)' 0
echo "Prometheus found the tasks with marathon_sd_configs"
$has_consul || not_run "this build of Prometheus has no Consul client, and the one of conda-forge cannot be installed"
echo "Prometheus found the tasks with consul_sd_configs"
