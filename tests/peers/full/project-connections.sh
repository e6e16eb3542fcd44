#!/bin/bash
# Connections within a project on two machines: names, resets, upgrades of servers that listen late, and other firewalls.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/full/network/fixture.bash
source tests/peers/full/network/fixture.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/full/project-connections.sh

start_hosts 2
on 1 sysctl -qw net.bridge.bridge-nf-call-iptables=0
for number in 1 2; do on "$number" ip link set eth0 mtu 1400; done
start_cluster
export NAMES="my_api my-api broker the-api backend net-my_api-1 my_api.net_default"
deploy 1
expect "a server binds to each of its names" 1 client 1 ask my_api
expect "at its first attempt" 0 count_matching "task failed" cat "$dir/1-platformd-agent.service.log"
own=$(address 1 /net/client1)
expect "it sees the address of its client" "$own" client 1 ask my_api peer
expect_match "ping works" "* 0% packet loss*" inside 1 /net/client1 busybox ping -c 1 db
expect "the network has the machine's MTU" 1400 inside 1 /net/client1 cat /sys/class/net/eth0/mtu
for number in 1 2; do
    expect "a host name works from machine $number" 1 client "$number" ask "$(inside 1 /net/db busybox hostname)"
    expect "a reset reaches machine $number" ConnectionResetError client "$number" ask db reset
done
await "status names the UDP port" "/net/client2 on 198.51.100.2 cannot reach its UDP port 80" platformd status

client 1 ask client2 70 >"$dir/half-closed" &
half_closed=$!
start_load
deploy 2
on 1 systemctl restart platformd-agent.service
deploy 3
check_load "two upgrades and a restart of the agent" "1 2 3"
wait "$half_closed"
expect "an answer arrives 70 s after a half-close" two cat "$dir/half-closed"
expect "a port without a server refuses" ConnectionRefusedError client 1 ask db "" 81
quietly platformd scale /net/db 0
await "a stopped app refuses" ConnectionRefusedError client 1 ask db

on 1 nft 'add table inet other; add chain inet other forward { type filter hook forward priority 0; policy drop; }'
await "doctor names a firewall that drops bridged packets" "all their connections pass the proxy" on 1 platformd doctor
expect "the proxy then connects them" 3 client 1 ask my_api
on 1 nft delete table inet other
await "until that firewall is gone" "$own" client 1 ask my_api peer

table() { on 1 nft --terse list table inet "$(cat "$(find "$dir/machine-1/lib" -maxdepth 3 -name proxy.firewall)")"; }
rules() { table | sort; }
before=$(rules)
expect "status has no complaint about Docker" 0 count_matching "Docker's rules" platformd status
# The periodic refresh could explain only one of these.
for _ in 1 2 3; do
    on 1 nft flush ruleset
    started=${EPOCHREALTIME/./}
    wait_for 5 "the table is back" table
    expect "the whole table is back, within $(((${EPOCHREALTIME/./} - started) / 1000)) ms" "$before" rules
done
expect "connections are direct again" "$own" client 1 ask my_api peer
await "status says that Docker's rules are gone" "deleted Docker's rules" platformd status

on 1 systemctl stop platformd-agent.service
on 1 nft flush ruleset
nft 'add table ip router; add chain ip router arriving { type filter hook prerouting priority 0; }; add rule ip router arriving ip daddr 244.0.0.0/6 counter'
expect "without the agent, connections wait after a reload" TimeoutError client 1 ask client2 "" 80 2
expect_match "and no packet leaves the machine" "*packets 0 *" nft list table ip router
on 1 systemctl start platformd-agent.service
await "the agent repairs that" two client 1 ask client2
await "and remembers Docker's rules" "deleted Docker's rules" platformd status
on 1 kill "$(on 1 cat /run/docker.pid)"
wait_for 90 "Docker has stopped" on 1 test ! -e /run/docker.pid
on 1 dockerd >>"$dir/dockerd-1.out" 2>&1 &
await "the project returns after a restart of Docker" 3 client 2 ask my_api
await "with direct connections" "packets received, 0%" inside 1 /net/client1 busybox ping -c 1 my_api
expect "and status is content with Docker" 0 count_matching "Docker's rules" platformd status

quietly on 2 platformd leave --local
expect "leave removes the route" "" on 2 ip route show type blackhole
