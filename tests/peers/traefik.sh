#!/bin/bash
# Lets Traefik find an app through Consul's API, and checks during an upgrade that it sends requests only to the instances
# that may get them. Exits with 77 if Traefik cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
. tests/peers/common.bash

version=3.7.1
[[ $(traefik version 2>&1) == *" $version"* ]] || install_from_conda_forge "traefik=$version" ||
    not_run "traefik is not installed (micromamba install -c conda-forge traefik=$version)"

binary=$(binary_under_test)

web=$(free_port) api=$(free_port)
start_dev --resources "cpus:4;mem:1024;$task_ports"
url=$PLATFORMD_URL

traefik --global.checkNewVersion=false --global.sendAnonymousUsage=false --api.insecure \
    --entryPoints.web.address="127.0.0.1:$web" --entryPoints.traefik.address="127.0.0.1:$api" \
    --providers.providersThrottleDuration=100ms --providers.consulCatalog.refreshInterval=200ms \
    --providers.consulCatalog.exposedByDefault=false --providers.consulCatalog.endpoint.address="$api_address" \
    >"$dir/traefik.log" 2>&1 &
pids+=($!)

# Of the two instances of a version, the second to start is not ready before the file VERSION.ready exists.
deploy() { # deploy VERSION
    curl -fsS -o /dev/null -X PUT -H 'Content-Type: application/json' "$url/v2/apps/web" -d @- <<JSON
{
  "cmd": "mkdir $dir/$1 || until [ -e $dir/$1.ready ]; do sleep 0.1; done; exec $binary hello",
  "instances": 2, "cpus": 0.1, "mem": 64, "env": {"GREETING": "$1"}, "portDefinitions": [{"port": 0}],
  "healthChecks": [{"protocol": "HTTP", "path": "/", "intervalSeconds": 1, "gracePeriodSeconds": 600}],
  "labels": {"traefik.enable=true": "tag", "traefik.http.routers.web.rule=PathPrefix(\`/\`)": "tag"},
  "upgradeStrategy": {"bakeSeconds": 600}
}
JSON
}
is_deployed() { [ "$(curl -fsS "$url/v2/deployments")" = "[]" ]; }
count_without_requests() { [ "$(curl -fsS "$url/v1/health/checks/web" | grep -o 'receives no requests' | wc -l)" = "$1" ]; }
versions() { for _ in {1..12}; do curl -fsS "http://127.0.0.1:$web/"; done | cut -d ' ' -f 1 | sort -u | xargs; }
answers() { [[ $(versions) == *"$1"* ]]; }
# Traefik has read the catalog again once it has a route for an app that was created after the change.
wait_for_traefik() { # wait_for_traefik NAME
    curl -fsS -o /dev/null -X PUT -H 'Content-Type: application/json' "$url/v2/apps/$1" -d @- <<JSON
{"cmd": "exec $binary hello", "cpus": 0.1, "mem": 64, "labels": {"traefik.enable=true": "tag"},
 "portDefinitions": [{"port": 0}], "upgradeStrategy": {"minReadySeconds": 0}}
JSON
    wait_for 60 "route to $1" curl -fsS "http://127.0.0.1:$api/api/http/services/$1@consulcatalog"
    sleep 0.5 # It may have read the instances of web just before.
}

touch "$dir/old.ready"
deploy old
wait_for 60 "first deployment" is_deployed
wait_for 60 "answer through Traefik" answers old

deploy new
wait_for 60 "a new instance that is ready" count_without_requests 1
wait_for_traefik before
expect "the versions before the switch" old versions

touch "$dir/new.ready"
wait_for 60 "switch" answers new
wait_for 60 "old instances without requests" count_without_requests 2
wait_for_traefik after
expect "the versions during bakeSeconds" new versions

echo "Traefik $version sent requests only to the old version before the switch, and only to the new one after it"
