#!/bin/bash
# Finds an app with unmodified clients: dig, HAProxy, and python-consul (see consul-clients.py), which also uses keys and locks.
# Exits with 77 if they are not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash

install_from_debian 'has_programs dig haproxy' bind9-dnsutils haproxy ||
    not_run "dig or haproxy is not installed (Debian: apt-get install bind9-dnsutils haproxy)"
python3 -m venv "$dir/venv" >/dev/null 2>&1 &&
    exclusively pip "$dir/venv/bin/pip" install -q python-consul==1.1.0 >"$dir/pip.log" 2>&1 ||
    not_run "python-consul cannot be installed (needs python3 with venv, and PyPI)"

platformd=$(binary_under_test)

masters_dns=$(free_port) agents_dns=$(free_port)
start_master --dns "127.0.0.1:$masters_dns"
start_agent --dns "127.0.0.1:$agents_dns"
"$platformd" deploy examples/hello.json >"$dir/deploy.log" 2>&1 || { cat "$dir/deploy.log" >&2; exit 1; }

check() { expect_match "dig ${*:2}" "$1" dig +time=5 @127.0.0.1 "${@:2}"; } # check PATTERN ARGUMENTS-OF-DIG...
wait_for 10 "copy of the agent" bash -c "dig @127.0.0.1 -p $agents_dns +short hello.service.consul | grep -q 127.0.0.1"
for port in "$masters_dns" "$agents_dns"; do
    check 127.0.0.1 -p "$port" +short hello.service.consul
    check 127.0.0.1 -p "$port" +short +tcp hello.marathon.mesos
    check '1 1 3???? 7f000001.addr.dc1.consul.' -p "$port" +short _hello._tcp.service.consul SRV
    check '*status: NXDOMAIN*AUTHORITY: 1,*consul.*0*IN*SOA*' -p "$port" nope.service.consul
    check '*status: REFUSED*' -p "$port" example.com
done
echo "$(dig -v 2>&1) found the app through master and agent"

"$dir/venv/bin/python" tests/peers/full/consul-clients.py "${api_address#*:}"
has_no_deployments() { [ "$(curl -fsS "$PLATFORMD_URL/v2/deployments")" = '[]' ]; }
wait_for 30 "end of the deployment that stops the app" has_no_deployments

balanced=$(free_port)
cat >"$dir/haproxy.cfg" <<CONFIG
global
    maxconn 100
defaults
    mode http
    timeout connect 2s
    timeout client 5s
    timeout server 5s
resolvers consul
    nameserver agent 127.0.0.1:$agents_dns
    accepted_payload_size 8192
    hold valid 1s
listen hello
    bind 127.0.0.1:$balanced
    server-template hello 4 _hello._tcp.service.consul resolvers consul resolve-opts allow-dup-ip resolve-prefer ipv4 init-addr none
CONFIG
haproxy -db -f "$dir/haproxy.cfg" >"$dir/haproxy.log" 2>&1 &
pids+=($!)
reaches_instances() {
    [ "$(curl -fs "http://127.0.0.1:$balanced/?[1-8]" | sort -u | wc -l)" = "$1" ]
}
for instances in 1 3; do
    "$platformd" scale hello "$instances" >/dev/null
    wait_for 30 "$instances instances behind HAProxy" reaches_instances "$instances"
done
echo "HAProxy followed the SRV records from 1 to 3 instances"

"$platformd" delete hello >/dev/null
