#!/bin/bash
# Checks the monitoring of the shop at the end of the tour.
set -euo pipefail
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash

has_value() { curl -fsS --get --data-urlencode "query=$2" "$1:9090/api/v1/query" | grep -q "\"value\":\[[0-9.]*,\"$3\"\]"; }
for address in 127.0.0.1 127.0.2.1; do
    wait_for 120 "Prometheus on $address scrapes the master, the agent and three services" \
        has_value "$address" 'count(min by (job, app) (up) == 1)' 5
    wait_for 120 "Prometheus on $address has the metrics of the services" has_value "$address" \
        'count(count(shop_orders_placed_total) * count(shop_catalog_position) * count(shop_carts_merged_timestamp_seconds))' 1
    [[ $(curl -fsS "$address:9090/api/v1/rules") = *'"type":"alerting"'* ]] || fail "Prometheus on $address has no rules"
done
echo "ok: Prometheus finds everything in both datacenters, and has the rules"

output=$(platformd deploy --dry-run examples/shop/observability/containers.yaml 2>&1) || fail "$output"
[ "$(grep -c '^/tools/.*would be created' <<<"$output") $(grep -ci warning <<<"$output")" = "4 0" ] || fail "$output"
echo "ok: the definitions of Elasticsearch, Logstash, Kibana and Grafana are valid"
