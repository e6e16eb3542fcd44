#!/bin/bash
# `init`, two `join --master` and two `join` on five machines, with default paths and ports. Then `join` and `leave` on
# machines that were removed or stopped.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)

# shellcheck source=tests/peers/full/machines.bash
source tests/peers/full/machines.bash
[ "${1:-}" = inside ] || isolate openssl

umount --recursive --lazy /sys/fs/cgroup 2>/dev/null || true
start_machines 5

on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init | tee "$dir/init.out"
token=$(grep -o 'pdj_[A-Za-z0-9_-]*' "$dir/init.out")
expect "the caller of sudo owns the login" $'1000\n1000\n1000' stat -c %u "$dir"/ann/.config{,/platformd{,/*.json}}
expect "the first agent is ready when init ends" 1 count agents '"status": "ready"'
short_lived=$(ann token create --join --ttl 1s 2>/dev/null)

on 4 platformd join "$token"
for_master=$(ann token create --join master 2>/dev/null)
on 2 platformd join "$for_master" --master
expect "the first master votes" 1 count members '"isVoter": true'
expect "a second master does not vote" 1 count members '"isVoter": false'
expect_failure "a master's token works once" '*token was used*' on 3 platformd join "$for_master" --master
on 3 platformd join "$(ann token create --join master 2>/dev/null)" --master
wait_for 30 "three masters vote" has_count 3 members '"isVoter": true'
sleep 1 # The short-lived token has now expired, however fast the machine is.
expect_failure "an expired token is refused" '*token expired*' on 5 platformd join "$short_lived"
on 5 platformd join - <<<"$token"
wait_for 30 "five agents are ready" has_count 5 agents '"status": "ready"'

ann ca >"$dir/ca.pem" 2>/dev/null
password=$(cat "$dir/machine-1/etc/platformd/credentials")
status() { curl -s -o /dev/null -w '%{http_code}' --cacert "$dir/ca.pem" "$@"; }
for host in 198.51.100.{1,2,3}; do
    expect "$host has HTTPS" 200 status -u "$password" "https://$host:8443/v2/apps"
    expect "$host needs a password" 401 status "https://$host:8443/v2/apps"
    expect_failure "$host has no plain HTTP" 000 status "http://$host:8080/ping"
done
expect_failure "the cluster port speaks TLS only" '*alert handshake failure*' openssl s_client -connect 198.51.100.2:5050 </dev/null
for secret in platformd-cluster-1 platformd-agent-1 "${password#*:}"; do
    expect "agents have no secret of the cluster" "" files_with "$secret" "$dir"/machine-{4,5}
done

ann deploy - <<<'{"id": "/nap", "cmd": "echo awake; exec sleep 600", "instances": 5, "cpus": 0.1, "mem": 16,
    "constraints": [["hostname", "UNIQUE"]]}' >/dev/null
has_logs() { [ "$(ann logs nap | grep -c awake)" = 5 ]; }
wait_for 30 "the logs of all agents are read" has_logs
services() { cat "$dir"/machine-*/run/*.pid; }
before=$(services)
on 1 platformd init >/dev/null
on 2 platformd join "$for_master" --master >/dev/null
on 4 platformd join "$token" >/dev/null
expect "repeated commands restart nothing" "$before" services
on 1 env "XDG_CONFIG_HOME=$dir/ann/.config" platformd doctor | tee "$dir/doctor.out" || true
expect "doctor finds three masters" 1 grep -c '^ok  *masters  *3 vote' "$dir/doctor.out"
expect "and no problem" "" matching ^PROBLEM "$dir/doctor.out"

# Each command ends before the two minutes for which it would wait for a service.
soon() { on "$1" timeout 100 env "XDG_CONFIG_HOME=$dir/ann/.config" SUDO_UID=1000 SUDO_GID=1000 platformd "${@:2}"; }
new_token() { ann token create --join "$@" 2>/dev/null; }
for state in running stopped; do
    [ "$state" = running ] || on 3 systemctl stop platformd-master.service
    ann members remove 198.51.100.3:5050 >/dev/null
    expect_failure "a removed master that is $state is no agent's machine" '*was removed*' soon 3 join "$token"
    expect_match "it joins again" '*had been removed*The master runs*' soon 3 join "$(new_token master)" --master
    wait_for 30 "three masters vote again" has_count 3 members '"isVoter": true'
done
ann delete nap >/dev/null
ann members remove 198.51.100.3:5050 >/dev/null
expect_match "a removed master leaves" '*Left the cluster*Earlier states*' soon 3 leave
expect_failure "but only once" '*not set up*' soon 3 leave
expect_match "and joins afterwards" '*The master runs*' soon 3 join "$(new_token master)" --master
wait_for 30 "three masters vote again" has_count 3 members '"isVoter": true'

on 4 systemctl stop platformd-agent.service
ann agents remove --force m4 >/dev/null
expect_failure "a removed agent cannot leave" '*leave --local*' soon 4 leave
expect_match "but it can join" '*The agent runs*' soon 4 join "$token"
ann deploy - <<<'{"id": "/nap", "cmd": "exec sleep 600", "instances": 5, "cpus": 0.1, "mem": 16}' >/dev/null
on 4 systemctl stop platformd-agent.service
echo 'docker-config = "/missing"' >>"$dir/machine-4/etc/platformd.toml"
expect_failure "join does not wait for an agent that cannot start" '*ends right after its start*' soon 4 join "$token"
expect_match "that agent leaves, and says what it waits for" '*is not connected*Left the cluster*' soon 4 leave
expect_match "and joins afterwards" '*The agent runs*' soon 4 join "$token"
ann wait nap --timeout 2m >/dev/null

on 1 kill -9 "$(cat "$dir/machine-1/run/platformd-master.service.pid")"
api=(--url https://198.51.100.2:8443 --ca-file "$dir/ca.pem" --http-credentials "$dir/machine-1/etc/platformd/credentials")
ann restart nap --detach "${api[@]}" >/dev/null 2>&1 || wait_for 30 "another master leads" ann restart nap --detach --force "${api[@]}"
ann wait nap --timeout 2m "${api[@]}" >/dev/null || fail "the app was not restarted without the first master"
expect "all agents find the next leader" 5 count_matching '"status": "ready"' ann agents list -o json "${api[@]}"
echo "all checks passed"
