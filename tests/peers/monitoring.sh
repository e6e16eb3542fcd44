#!/bin/bash
# Runs examples/monitoring with Prometheus against three masters and three agents, which it breaks: see monitoring.py.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/prometheus.bash

promtool check config examples/monitoring/prometheus.yml >/dev/null
promtool test rules examples/monitoring/alerts.test.yml

. tests/peers/common.bash
platformd=$(binary_under_test)
ports=()
for _ in $(seq 9); do ports+=("$(free_port)"); done
python3 -B tests/peers/monitoring.py "$platformd" "$dir" "${ports[@]}" || { tail -n 20 "$dir"/*.log >&2; exit 1; }
