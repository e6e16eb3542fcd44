#!/usr/bin/env bash
# Containers find apps by name with default settings: curl (glibc) and a client with musl, under `dev` and with the
# example settings. The test has its own network, processes, mounts and Docker engine, so port 53 of the bridge is free,
# and the name server of the "machine" is a mock.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)

if [ "${1:-}" != inside ]; then
    command -v musl-gcc >/dev/null || apt-get install -y -qq musl-tools >/dev/null 2>&1 || true
    for program in dockerd docker musl-gcc busybox curl dig iptables nsenter setpriv python3; do
        command -v "$program" >/dev/null || not_run "$program is missing"
    done
    isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    "${isolated[@]}" true 2>/dev/null || not_run "cannot create namespaces"
    PLATFORMD_TEST_BINARY=$binary "${isolated[@]}" bash "tests/peers/full/$(basename "$0")" inside
    exit
fi

unset DOCKER_HOST http_proxy HTTP_PROXY
host=198.51.100.1 api=http://127.0.0.1:8080 web=http://web.service.consul:10001
ip link set lo up
ip address add "$host/32" dev lo
echo "nameserver 127.0.0.53" >"$dir/resolv.conf"
mount --bind "$dir/resolv.conf" /etc/resolv.conf
# Hides the engine of the machine.
mount -t tmpfs none /run
[ -e /etc/resolv.conf ] || install -D "$dir/resolv.conf" "$(readlink -m /etc/resolv.conf)"

remove_containers() { docker ps -aq | xargs -r docker rm -f >/dev/null; }
trap 'remove_containers || true; stop' EXIT

python3 tests/peers/full/name_server.py 127.0.0.53 >"$dir/upstream.log" 2>&1 &
pids+=($!)
echo '{}' >"$dir/daemon.json"
dockerd --config-file "$dir/daemon.json" --data-root "$dir/docker" --storage-driver vfs --bip 172.17.0.1/16 \
    >"$dir/dockerd.out" 2>&1 &
pids+=($!)

root=$dir/root
mkdir -p "$root"/{bin,www,etc}
musl-gcc -static -x c -o "$root/bin/musl-resolve" - <<'C'
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int argc, char **argv) {
    struct addrinfo *found, hints = {.ai_socktype = SOCK_STREAM};
    int error = getaddrinfo(argv[argc - 1], NULL, &hints, &found);
    if (error) return puts(error == EAI_NONAME ? "no such name" : "failure"), 0;
    for (; found; found = found->ai_next) puts(inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
}
C
for program in busybox curl; do
    cp "$(command -v $program)" "$root/bin/"
    { ldd "$root/bin/$program" 2>/dev/null || true; } | { grep -o '/[^ ]*' || true; } | xargs -r cp --parents -L -t "$root"
done
for applet in sh sleep httpd; do ln -s busybox "$root/bin/$applet"; done
echo hello >"$root/www/index.html"
wait_for 60 "Docker starts" docker info
tar -C "$root" -c . | docker import - names:1 >/dev/null
docker network create --subnet 172.30.0.0/24 own >/dev/null

call() { curl -sf -u user:password -H 'Content-Type: application/json' -X "$1" "$api$2" ${3:+-d "$3"} >/dev/null; }
container() { docker ps -q --filter "label=platformd.app=/$1" | sed -n 1p | grep .; }
image='"type": "DOCKER", "docker": {"image": "names:1"}'
start_web() {
    wait_for 60 "the app is accepted" call PUT /v2/apps/web '{"cmd": "exec httpd -f -h /www", "cpus": 0.1, "mem": 32,
        "networks": [{"mode": "container/bridge"}], "healthChecks": [{"protocol": "HTTP", "intervalSeconds": 1}],
        "container": {'"$image"', "portMappings": [{"containerPort": 80, "servicePort": 10001}]}}'
    wait_for 60 "the service port responds" curl -sf http://127.0.0.1:10001
}
start_client() { # start_client NAME [NETWORK]
    wait_for 60 "$1 is accepted" call PUT "/v2/apps/$1" '{"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32,
        "networks": ['"${2:-"{\"mode\": \"container/bridge\"}"}"'], "container": {'"$image"'}}'
    wait_for 60 "$1 runs" container "$1"
}
name_servers() { docker inspect --format '{{range .HostConfig.Dns}}{{.}} {{end}}' "$(container "$1")" | xargs; }
check() { # check CONTAINER ADDRESS: the app has this address, and other names resolve
    expect "curl" hello docker exec "$1" curl -sS -m 20 "$web"
    expect "musl" "$2" docker exec "$1" musl-resolve web.service.consul
    expect "mesos-dns" "$2" docker exec "$1" musl-resolve web.marathon.mesos
    expect "another zone" 203.0.113.7 docker exec "$1" musl-resolve www.example.test
    expect "an unknown app" "no such name" docker exec "$1" musl-resolve nothing.service.consul
    expect "an unknown name" "no such name" docker exec "$1" musl-resolve nothing.example.test
}
start() { # start LOG COMMAND...: sets `started` to the process id
    "${@:2}" >>"$dir/$1.log" 2>&1 &
    started=$!
    pids+=("$started")
}
proxy_pid() { pgrep -n -f -- "proxy --socket $1/proxy.sock"; }
has_ended() { ! grep -qs '^State:.[^Z]' "/proc/$1/status"; }
end() { kill -KILL "$1"; wait "$1" 2>/dev/null || wait_for 60 "process $1 ends" has_ended "$1"; }
warnings() { grep -c "containers cannot resolve names of apps.*$2" "$dir/$1.log"; }

echo "dev: the default bridge, a user-defined network, the host's network and a pod"
start dev "$binary" dev --data-dir "$dir/dev"
dev=$started
start_web
start_client bridged
start_client own '{"mode": "container", "name": "own"}'
start_client on-host '{"mode": "host"}'
member='"resources": {"cpus": 0.1, "mem": 32}, "image": {"kind": "DOCKER", "id": "names:1"}'
member+=', "exec": {"command": {"shell": "exec sleep 1000"}}'
call POST /v2/pods '{"id": "/pod", "networks": [{"mode": "container/bridge"}],
    "containers": [{"name": "a", '"$member"'}, {"name": "b", '"$member"'}]}'
# Without the container that holds the pod's network.
pod_containers() {
    docker ps --filter label=platformd.app=/pod --format '{{.ID}} {{.Label "platformd.task"}}' | awk '!/_network$/ { print $1 }'
}
has_pod() { [ "$(pod_containers | wc -l)" = 2 ]; }
wait_for 60 "the pod runs" has_pod
check "$(container bridged)" 172.17.0.1
expect "name servers" 172.17.0.1 name_servers bridged
check "$(container own)" 172.30.0.1
check "$(container on-host)" 127.0.0.1
expect "an admin's job" hello "$binary" job run --image names:1 -- curl -sS -m 20 "$web"
for id in $(pod_containers); do check "$id" 172.17.0.1; done
ask() { nsenter -n -t "$(docker inspect --format '{{.State.Pid}}' "$(container bridged)")" dig @172.17.0.1 "$@"; }
expect "TCP" 203.0.113.7 ask +tcp +short www.example.test
expect "TCP" 172.17.0.1 ask +tcp +short web.service.consul
expect_match "a failure of the other server" '*SERVFAIL*' ask silent.example.test +tries=1 +time=30
! grep -E 'consul|mesos' "$dir/upstream.log" || fail "names of apps were forwarded"

echo "dev: names of a linked datacenter"
start other "$binary" dev --datacenters 2 --data-dir "$dir/other" --http 127.0.0.1:8090 --cluster 127.0.0.1:0 --dns off \
    --proxy off --runtime process examples/hello.json
other=$started
wait_for 60 "the link is added" "$binary" datacenters add dc2 http://127.0.2.1:8090
resolves_in_dc2() { [ "$(docker exec "$(container bridged)" musl-resolve hello.service.dc2.consul)" = 172.17.0.1 ]; }
wait_for 60 "the container resolves an app of dc2" resolves_in_dc2
"$binary" datacenters disconnect dc2 >/dev/null
kill "$other"
wait "$other"
resolves_in_dc2 || fail "the container has lost the names of dc2"

echo "dev: clients outside the network get nothing"
for transport in +notcp +tcp; do
    ! dig -b "$host" @172.17.0.1 "$transport" +tries=1 +time=1 www.example.test >/dev/null || fail "an open resolver"
done
! curl -s --interface "$host" http://172.17.0.1:10001 || fail "an open service port"
! curl -s "http://$host:10001" || fail "an open service port"

echo "dev: killed"
end "$dev"
check "$(container bridged)" 172.17.0.1

echo "dev: a new proxy takes over, and no query or request is lost"
previous=$(proxy_pid "$dir/dev")
# shellcheck disable=SC2016 # The shell of the container expands this.
docker exec "$(container bridged)" sh -c 'export RES_OPTIONS=attempts:1; until [ -e /end ]; do
    curl -sS "$0" 2>&1; musl-resolve www.example.test; done' "$web" >"$dir/answers" &
asking=$!
wait_for 60 "the client asks" test -s "$dir/answers"
start proxy "$binary" proxy --socket "$dir/dev/proxy.sock" --listen 127.0.0.1
wait_for 60 "the previous proxy ends" has_ended "$previous"
check "$(container own)" 172.30.0.1
docker exec "$(container bridged)" sh -c ': >/end'
wait "$asking"
expect "answers" $'203.0.113.7\nhello' sort -u "$dir/answers"
end "$started"
remove_containers

echo "example settings"
mkdir "$dir/etc"
(
    umask 077
    "$binary" secret create >"$dir/etc/cluster.secret"
    "$binary" secret agent --cluster-secret-file "$dir/etc/cluster.secret" >"$dir/etc/agent.secret"
    echo user:password >"$dir/etc/credentials"
)
sed -e 's/,m2.example:5050,m3.example:5050//' -e "s/m1.example/$host/g" -e "s,/etc/platformd,$dir/etc," \
    -e "s,/var/lib/platformd,$dir," examples/platformd.toml >"$dir/platformd.toml"
platformd=("$binary" --config "$dir/platformd.toml")
start master "${platformd[@]}" master
start agent "${platformd[@]}" agent
agent=$started
start_web
start_client bridged
client=$(container bridged)
check "$client" "$host"
end "$agent"
check "$client" "$host"

echo "a new agent and a new proxy serve the containers that run already"
end "$(proxy_pid "$dir/agent")"
start agent "${platformd[@]}" agent
agent=$started
wait_for 60 "the name resolves again" docker exec "$client" curl -sf "$web"
check "$client" "$host"

echo "a firewall: one warning, and later containers keep Docker's name servers until it is opened"
rule=(INPUT -i docker0 -p udp --dport 53 -j DROP)
iptables -A "${rule[@]}"
start_client first
wait_for 60 "the warning" warnings agent "firewall"
start_client second
expect "name servers behind a firewall" "" name_servers second
iptables -D "${rule[@]}"
count=0
uses_resolver() { count=$((count + 1)); start_client "later-$count"; [ "$(name_servers "later-$count")" = 172.17.0.1 ]; }
wait_for 60 "containers use the resolver again" uses_resolver
expect "warnings" 1 warnings agent ""

restart_agent() { # restart_agent LOG COMMAND...: with a new proxy, and without networks of earlier containers
    end "$agent"
    end "$(proxy_pid "$dir/agent")"
    rm -f "$dir/agent/proxy.networks"
    start "$@"
    agent=$started
}
expect_one_warning() { # expect_one_warning LOG TEXT
    for name in "$1-a" "$1-b"; do
        start_client "$name"
        expect "name servers" "" name_servers "$name"
    done
    expect "warnings" 1 warnings "$1" ""
    expect "warnings with the reason" 1 warnings "$1" "$2"
}

echo "no permission for port 53"
restart_agent denied setpriv --bounding-set -net_bind_service --inh-caps -net_bind_service "${platformd[@]}" agent
expect_one_warning denied ip_unprivileged_port_start

echo "--dns-for-tasks"
restart_agent explicit "${platformd[@]}" agent --dns 172.17.0.1:53 --dns-for-tasks
start_client explicit
expect "curl" hello docker exec "$(container explicit)" curl -sS -m 20 "$web"
restart_agent off "${platformd[@]}" agent --dns-for-tasks=false
start_client off
expect "name servers" "" name_servers off

echo "port 53 is in use"
start other python3 tests/peers/full/name_server.py 172.17.0.1
wait_for 60 "the other server responds" dig @172.17.0.1 +tries=1 +time=1 www.example.test
restart_agent taken "${platformd[@]}" agent
expect_one_warning taken "port 53 is in use"
echo "ok: names in containers"
