#!/bin/bash
# Deploys a Compose file whose images are in Docker's registry behind a password: --with-registry-auth and --pull.
# Exits with 77 without Docker, or if a program is not installed and cannot be.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
. tests/peers/registry.bash

trap 'end_processes; remove_containers_and_images; stop' EXIT
start_registry
images=127.0.0.1:$registry_port/$project
start_dev --runtime= --proxy= --resources "cpus:8;mem:8192;$task_ports"
wait_for 30 "registration" has /v1/agents '.agents[0].status == "ready"'
api /v1/agents | jq -r '.agents[0].id' >"$dir/agent.id"

mkdir "$dir/docker"
docker_config "127.0.0.1:$registry_port" >"$dir/docker/config.json"
# A new bridge would abort the requests of Chromium in scripts that run at the same time.
cat >"$dir/compose.yaml" <<YAML
name: shop
services:
  site: {image: "$images/site:live", command: [sleep, "1000"], network_mode: host, stop_grace_period: 0s}
  step: {image: "$images/step:live", command: [sleep, "0"], network_mode: host, x-platformd: {completion: required}}
YAML

# deploys TEXT FLAG...: whether the output has TEXT.
deploys() {
    DOCKER_CONFIG=$dir/docker run deploy "$dir/compose.yaml" "${@:2}" >"$dir/deploy.out"
    grep -F -- "$1" "$dir/deploy.out"
}
runs_digest() { has /v1/images ".images[] | select(.app == \"$1\") | .digest == \"$digest\""; }

push step:live one
push site:live one
check "the caller's login pulls private images" deploys '/shop/step: finished' --with-registry-auth
cp "$dir/docker/config.json" "$dir/login.json"
jq '.auths[] |= (.auth | @base64d | capture("(?<username>[^:]*):(?<password>.*)"))' "$dir/login.json" >"$dir/docker/config.json"
check "the same login as username and password changes nothing" deploys '/shop/site: unchanged' --with-registry-auth --dry-run
echo '{"auths": {' >"$dir/docker/config.json"
names_broken_file() { (DOCKER_CONFIG=$dir/docker run deploy "$dir/compose.yaml" --with-registry-auth 2>&1 || true) | grep -F 'invalid JSON'; }
check "a broken configuration is named as such" names_broken_file
push site:live two
check "a moved tag changes nothing by itself" deploys '/shop/site: unchanged' --dry-run
check "--pull leaves a service whose tag has not moved" deploys '/shop/step: unchanged' --pull --dry-run
check "--pull upgrades the other one, with the stored login" deploys "site:live has moved to $digest" --pull
check "it runs the new image" runs_digest /shop/site
counted_pulls() { grep -cE '"GET /v2/[^ ]*/manifests/' "$dir/registry.out"; }
before=$(counted_pulls)
check "--pull again changes nothing" deploys '/shop/site: unchanged' --pull --dry-run
check "and gets no manifest, which Docker Hub would count" test "$(counted_pulls)" = "$before"
push step:live two
check "--pull runs a finished step again" deploys "step:live has moved to $digest" --pull
check "it has run the new image" runs_digest /shop/step

kill "$registry_pid"
wait "$registry_pid" || true
fails_without_registry() { (run deploy "$dir/compose.yaml" --pull 2>&1 || true) | grep -F 'nothing was changed'; }
check "--pull fails while the registry is down" fails_without_registry
finish
