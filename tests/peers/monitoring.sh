#!/bin/bash
# Runs examples/monitoring with Prometheus against three masters and three agents, which it breaks: see monitoring.py.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
. tests/peers/prometheus.bash
install_from_debian "has_programs restic" restic || not_run "cannot install restic"

promtool check config examples/monitoring/prometheus.yml >/dev/null
promtool check config --syntax-only examples/monitoring/prometheus-cluster.yml >/dev/null
promtool test rules examples/monitoring/alerts.test.yml

platformd=$(binary_under_test)
ports=()
for _ in $(seq 10); do ports+=("$(free_port)"); done
export PLATFORMD_RESOURCES="cpus:4;mem:4096;$task_ports" PLATFORMD_SERVICE_PORTS=$service_ports
python3 -B tests/peers/monitoring.py "$platformd" "$dir" "${ports[@]}" || { tail -n 20 "$dir"/*.log >&2; exit 1; }
