#!/bin/bash
# Two clusters in network namespaces, linked over HTTPS: Consul's command line and dig across them, also while a router
# between them drops all packets. Exits with 77 if the programs cannot be installed, or namespaces cannot be created.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)

if [ "${1:-}" != inside ]; then
    isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    "${isolated[@]}" true 2>/dev/null || not_run "cannot create namespaces"
    install_from_debian 'has_programs dig' bind9-dnsutils || true
    command -v consul >/dev/null || install_from_conda_forge consul=1.7.3 || true
    for program in consul dig ip nsenter curl; do
        command -v "$program" >/dev/null || not_run "$program is missing"
    done
    PLATFORMD_TEST_BINARY=$binary "${isolated[@]}" bash "tests/peers/$(basename "$0")" inside
    exit
fi

unset http_proxy HTTP_PROXY https_proxy HTTPS_PROXY
umask 077
matches() { # matches PATTERN COMMAND...
    local found
    found=$("${@:2}" 2>&1) || return
    echo "$found"
    # shellcheck disable=SC2053 # It is a pattern.
    [[ $found == $1 ]]
}
soon() { wait_for 30 "$1" matches "${@:2}"; echo "ok: $1"; }

# This namespace is the router. Datacenter N is at 10.N.0.1.
holders=()
on() { nsenter --target "${holders[$1]}" --net "${@:2}"; }
has_own_network() { [ "$(readlink "/proc/$1/ns/net")" != "$(readlink /proc/self/ns/net)" ]; }
echo 1 >/proc/sys/net/ipv4/ip_forward
start() { # start N NAME ARGUMENT...
    nsenter --target "${holders[$1]}" --net "$binary" "$2" --data-dir "$dir/$2$1" "${@:3}" >>"$dir/$2$1.log" 2>&1 &
    pids+=($!)
}
start_datacenter() {
    start "$1" master --datacenter "dc$1" --https "10.$1.0.1:8443" --cluster "10.$1.0.1:5050" --dns 127.0.0.1:8600 \
        --cluster-secret-file "$dir/cluster$1.secret" --http-credentials "$dir/users$1" --audit-log "$dir/audit$1.log"
    masters[$1]=$!
    wait_for 30 "dc$1 has a leader" on "$1" curl -fsS http://127.0.0.1:8080/ready
}
platformd() { on "$1" env "PLATFORMD_HTTP_CREDENTIALS=$dir/users$1" "$binary" "${@:2}"; }
masters=()
for n in 1 2; do
    unshare --net sleep infinity &
    holders[n]=$!
    pids+=($!)
    wait_for 10 "dc$n has its own network" has_own_network $!
    ip link add "dc$n" type veth peer name eth0 netns "${holders[n]}"
    ip address add "10.$n.0.254/24" dev "dc$n"
    ip link set "dc$n" up
    on "$n" ip link set lo up
    on "$n" ip address add "10.$n.0.1/24" dev eth0
    on "$n" ip link set eth0 up
    on "$n" ip route add default via "10.$n.0.254"
    "$binary" secret create >"$dir/cluster$n.secret"
    "$binary" secret agent --cluster-secret-file "$dir/cluster$n.secret" >"$dir/agent$n.secret"
    echo "admin$n:password$n" >"$dir/users$n"
    start_datacenter "$n"
    start "$n" agent --masters "10.$n.0.1:5050" --hostname "10.$n.0.1" --http "10.$n.0.1:5051" --runtime process \
        --cluster-secret-file "$dir/agent$n.secret" --dns 127.0.0.1:8601 --proxy off
done
for n in 1 2; do
    platformd "$n" deploy examples/hello.json >"$dir/deploy.log" 2>&1 || fail "dc$n does not run the app"
    wait_for 30 "dc$n has an authority" platformd "$n" ca
    platformd "$n" ca >"$dir/dc$n.pem"
    platformd "$n" token create link --role deployer >"$dir/link$n.token" 2>/dev/null
done
link() { platformd "$1" datacenters add "dc$2" "https://10.$2.0.1:8443" --token - --ca-file "$dir/dc$3.pem" <"$dir/link$2.token"; }
expect_failure "another authority is refused" '*unknown authority*' link 1 2 1
expect_match "dc1 links to dc2" 'datacenter dc2 is *' link 1 2 2
expect_match "dc2 links to dc1" 'datacenter dc1 is *' link 2 1 1
soon "the list has the round trip" '*dc1*local*dc2*reachable* ms*' platformd 1 datacenters list

token=$(platformd 1 token create ci --role deployer 2>/dev/null)
consul() { on 1 env CONSUL_HTTP_ADDR=127.0.0.1:8080 "CONSUL_HTTP_TOKEN=$token" consul "$@"; }
resolve() { on 1 dig @127.0.0.1 +time=10 -p "$@"; }
expect_match "consul lists both" $'dc1\ndc2' consul catalog datacenters
expect_match "consul lists the nodes of dc2" '*10.2.0.1*dc2*' consul catalog nodes -datacenter dc2 -service hello
expect_match "consul writes a key in dc2" 'Success!*' consul kv put -datacenter dc2 color red
expect_match "dc2 has the key" red platformd 2 kv get color
expect_failure "dc1 does not" '*No key exists*' consul kv get color
expect_match "consul holds a lock in dc2" locked consul lock -datacenter dc2 locks/report echo locked
watch() { # watch NAME ARGUMENT...
    nsenter --target "${holders[1]}" --net env CONSUL_HTTP_ADDR=127.0.0.1:8080 "CONSUL_HTTP_TOKEN=$token" \
        consul watch -datacenter dc2 "${@:2}" "cat >>'$dir/$1.out'" >"$dir/watch-$1.log" 2>&1 &
    pids+=($!)
}
watch key -type key -key color
soon "consul watches the key" "*$(printf red | base64)*" cat "$dir/key.out"
platformd 2 kv put color blue >/dev/null
soon "the watch sees a change" "*$(printf blue | base64)*" cat "$dir/key.out"
viewer=$(platformd 1 token create reader --role viewer 2>/dev/null)
expect_failure "a viewer cannot write in dc2" '*403*' consul kv put -token "$viewer" -datacenter dc2 color green
expect_match "the audit log of dc2 names the caller" '*"ci@dc1 via link"*' cat "$dir/audit2.log"
for port in 8600 8601; do
    soon "port $port resolves the app of dc2" 10.2.0.1 resolve "$port" +short hello.service.dc2.consul
    expect_match "port $port has its port" '1 1 3???? 0a020001.addr.dc2.consul.' resolve "$port" +short hello.service.dc2.consul SRV
    expect_match "port $port resolves the own app" 10.1.0.1 resolve "$port" +short hello.service.dc1.consul
done
soon "an agent of dc2 knows its datacenter" '1 1 3???? 0a020001.addr.dc2.consul.' \
    on 2 dig @127.0.0.1 -p 8601 +short hello.service.consul SRV

echo "the router drops all packets"
echo 0 >/proc/sys/net/ipv4/ip_forward
cut_at=$SECONDS
expect_match "a local write works" 'Success!*' consul kv put color green
expect_failure "a read of dc2 fails" '*500*No path to datacenter*' consul catalog services -datacenter dc2
echo "it failed $((SECONDS - cut_at)) s after the cut"
soon "the open watch has ended" '*response code: 500*' cat "$dir/watch-key.log"
soon "the list shows the outage" '*dc2*unreachable*' platformd 1 datacenters list
expect_match "the status shows it" '*datacenter dc2: https://10.2.0.1:8443: no *' platformd 1 status
expect_match "a local deployment works" '*Done in*' platformd 1 scale hello 2
expect_match "a stale read has the last copy" '*"10.2.0.1"*"dc2"*' consul watch -datacenter dc2 -stale -type service -service hello
for port in 8600 8601; do
    expect_match "port $port still resolves the app of dc2" 10.2.0.1 resolve "$port" +short hello.service.dc2.consul
done
platformd 2 run --name late --port 10001 --detach -- "exec '$binary' hello" >/dev/null

echo "the master of dc1 restarts"
kill "${masters[1]}"
wait "${masters[1]}"
start_datacenter 1
expect_match "the master has no copy" '*SERVFAIL*' resolve 8600 hello.service.dc2.consul
platformd 1 scale hello 1 >/dev/null
soon "the agent follows the new leader" 1 eval 'resolve 8601 +short hello.service.consul SRV | wc -l'
expect_match "the agent keeps its copy" 10.2.0.1 resolve 8601 +short hello.service.dc2.consul

echo "the router forwards again"
echo 1 >/proc/sys/net/ipv4/ip_forward
soon "keys of dc2 are back" blue consul kv get -datacenter dc2 color
soon "an app from the time of the cut resolves" 10.2.0.1 resolve 8601 +short late.service.dc2.consul
platformd 1 backup save "$dir/backup" >/dev/null
! grep -rlF -f "$dir/link2.token" "$dir/master1" "$dir/backup" "$dir"/*.log || fail "the link's token is readable"
echo "ok: no file of dc1 has the link's token"
platformd 1 datacenters remove dc2 >/dev/null
soon "the names end with the link" '*NXDOMAIN*' resolve 8601 hello.service.dc2.consul
echo "$(consul version | head -n 1) and $(dig -v 2>&1) used two datacenters"
