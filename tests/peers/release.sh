#!/bin/bash
# Bad releases under requests, with gRPC's Python client, nginx, Django, PostgreSQL and Docker: see release.py.
# Arguments choose among `versions`, `nginx`, `django` and `group`. Exits with 77 if one of the programs is missing.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

{ [ "$UID" = 0 ] && docker version >/dev/null 2>&1; } || not_run "needs root and Docker"
install_from_debian 'has_programs nginx busybox && compgen -G "/usr/lib/postgresql/*/bin/initdb"' nginx-light busybox-static postgresql ||
    not_run "nginx, BusyBox or PostgreSQL cannot be installed"
exclusively pip python3 -m pip install -q --only-binary :all: --target "$dir/python" grpcio==1.66.2 django==5.1.4 \
    >"$dir/pip.log" 2>&1 || not_run "grpcio and Django cannot be installed (needs python3 with pip, and PyPI)"

platformd=$(binary_under_test)
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE
ingress=$(free_port) image=platformd-test-$$/shop
prepare_cluster
has_no_deployments() { [ "$(curl -fsS "$PLATFORMD_URL/v2/deployments")" = "[]" ]; }
clean_up() {
    if curl -fs -X DELETE "$PLATFORMD_URL/v2/groups/release?force=true" >/dev/null; then
        (wait_for 60 "the tasks end" has_no_deployments) || true
    fi
    docker rmi -f "$image:1" "$image:2" "$image:bad" >/dev/null 2>&1 || true
    stop
}
trap clean_up EXIT

# PostgreSQL runs as another user.
chmod 755 "$dir"
mkdir -p "$dir/root/bin" && cp "$(type -P busybox)" "$dir/root/bin/" && ln -s busybox "$dir/root/bin/sh"
for tag in bad 1 2; do
    echo "$tag" >"$dir/root/index.html"
    tar -C "$dir/root" -c . | docker import - "$image:$tag" >/dev/null
    # The bad image lacks this file.
    touch "$dir/root/settings"
done

start_master --service-ports "$service_ports"
# The proxy outlives the agent, and ends when its directory is removed.
start_agent --runtime= --proxy 127.0.0.1 --ingress-http "127.0.0.1:$ingress" --dns-for-tasks=false \
    --resources "cpus:8;mem:8192;$task_ports"
wait_for_agents 1

[ $# != 0 ] || set -- versions nginx django group
PYTHONPATH=$dir/python python3 tests/peers/release.py "$platformd" "$ingress" "$image" "$@"
