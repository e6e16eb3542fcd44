#!/bin/bash
# Runs a cluster on a host that has only an IPv6 address, and whose Docker has another log driver than json-file. The host is a
# namespace with a Docker engine of its own. Exits with 77 without root, dockerd or a static busybox.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

# The script starts again as process 1 of its namespaces, so that nothing outlives it.
if [ "${1:-}" != inside ] || [ $$ != 1 ]; then
    install_from_debian 'has_programs busybox' busybox-static || true
    if ! { command -v dockerd && command -v busybox && ! ldd "$(command -v busybox)" && [ -e /proc/net/if_inet6 ] &&
        unshare --mount --net true; } >/dev/null 2>&1; then
        not_run "this test needs root, IPv6, dockerd and busybox (Debian: apt-get install docker.io busybox-static)"
    fi
    PLATFORMD_TEST_BINARY=$(binary_under_test)
    export PLATFORMD_TEST_BINARY
    unshare --net --pid --mount-proc --kill-child tests/peers/docker-host.sh inside
    exit
fi

platformd=$PLATFORMD_TEST_BINARY address=fd00:5::1
ip link set lo up
ip address add "$address/128" dev lo
printf '127.0.0.1 localhost\n%s ipv6-only\n' "$address" >"$dir/hosts"
mount --bind "$dir/hosts" /etc/hosts
# Hides the sockets of the machine's own engine.
mount -t tmpfs tmpfs /run
mkdir "$dir/docker"
mount -t tmpfs tmpfs "$dir/docker"
echo '{"log-driver": "local", "log-opts": {"max-size": "3m"}, "storage-driver": "vfs"}' >"$dir/daemon.json"
export DOCKER_HOST=unix:///run/docker.sock PLATFORMD_URL=http://127.0.0.1:8080
dockerd --config-file "$dir/daemon.json" --data-root "$dir/docker" >"$dir/dockerd.log" 2>&1 &
pids+=($!)
clean_up() {
    kill "${pids[@]}" 2>/dev/null || true
    wait
    umount --lazy "$dir/docker"
    stop
}
trap clean_up EXIT
wait_for 90 "Docker answers" docker version
mkdir -p "$dir/image/bin"
cp "$(command -v busybox)" "$dir/image/bin"
ln -s busybox "$dir/image/bin/sh"
echo hello >"$dir/image/index.html"
tar -C "$dir/image" -c . | docker import - web:1 >/dev/null

"$platformd" master --data-dir "$dir/master" --cluster "[$address]:5050" --dns off --insecure >"$dir/master.log" 2>&1 &
pids+=($!)
"$platformd" agent --data-dir "$dir/agent" --masters "[$address]:5050" --hostname ipv6-only --proxy :: --dns off --insecure \
    --resources 'cpus:4;mem:1024' >"$dir/agent.log" 2>&1 &
pids+=($!)
wait_for 30 "cluster" curl -fsS "$PLATFORMD_URL/ready"

check='"healthChecks": [{"protocol": "TCP", "intervalSeconds": 1, "gracePeriodSeconds": 0, "maxConsecutiveFailures": 0}]'
create() { curl -fsS -o /dev/null -H 'Content-Type: application/json' -d "$1" "$PLATFORMD_URL/v2/apps"; }
has() { curl -fsS "$PLATFORMD_URL/v2/apps/$1" | grep -q "$2"; }
create '{"id": "/web", "cmd": "echo started; busybox httpd -f -p 80 -h /", "cpus": 0.1, "mem": 32, '"$check"',
    "networks": [{"mode": "container/bridge"}], "container": {"type": "DOCKER", "docker": {"image": "web:1"},
    "portMappings": [{"containerPort": 80, "hostPort": 31500, "servicePort": 10000}]}}'
wait_for 60 "the container is healthy" has web '"alive":true'

fetch() { curl -gfsS --noproxy '*' --max-time 5 --retry 5 --retry-delay 1 --retry-all-errors "http://$1/" 2>/dev/null; }
expect "the log driver" '{"Type":"local","Config":{"max-size":"3m"}}' docker inspect --format '{{json .HostConfig.LogConfig}}' "$(docker ps -q)"
expect "the output" 1 count_matching started "$platformd" logs /web
expect "the response of the host port" hello fetch "[$address]:31500"
expect "the response of the host port over IPv4" hello fetch 127.0.0.1:31500
expect "the response of the service port" hello fetch "[$address]:10000"

# Requests would not reach this app.
create '{"id": "/ipv4", "cmd": "exec busybox httpd -f -p 0.0.0.0:31501", "cpus": 0.1, "mem": 32, '"$check"',
    "ports": [31501], "requirePorts": true}'
wait_for 30 "the process listens" curl -sS http://127.0.0.1:31501/
wait_for 30 "the check has a result" has ipv4 '"alive":true\|"consecutiveFailures":[3-9]'
expect "an app without IPv6 is not healthy" 0 count_matching '"alive":true' curl -fsS "$PLATFORMD_URL/v2/apps/ipv4"

echo "containers kept the log driver of $(dockerd --version), and answered over IPv6"
