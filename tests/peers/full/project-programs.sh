#!/bin/bash
# Programs that need a real network between the services of a project: wait-for-it, Redis Sentinel, syslog from nginx, and
# Prometheus. They run on a machine with bridge-nf-call-iptables=0, as under Docker from 27.3 on, and then on one with 1.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/full/network/fixture.bash
source tests/peers/full/network/fixture.bash
if [ "${1:-}" != inside ]; then
    install_from_debian "has_programs wait-for-it nginx rsyslogd prometheus" wait-for-it nginx-light rsyslog prometheus ||
        not_run "cannot install Debian's packages"
    install_and_isolate tests/peers/full/project-programs.sh
fi

start_hosts 2
psql=$(printf '%s\n' /usr/lib/postgresql/*/bin/psql | tail -n 1)
start_image "$dir/tools"
add_programs "$dir/tools" /bin/bash /usr/bin/{wait-for-it,env,timeout,date,basename,realpath,readlink,prometheus} "$psql" \
    /usr/sbin/{nginx,rsyslogd} /usr/lib/*/rsyslog/{imudp,lmnet}.so
mkdir -p "$dir/tools/var/lib/nginx"
ln -s "$(command -v busybox)" "$dir/tools/bin/which"
for number in 1 2; do
    tar -C "$dir/tools" -c . | on "$number" docker import - tools:1 >/dev/null
    on "$number" sysctl -qw "net.bridge.bridge-nf-call-iptables=$((number - 1))"
done
start_cluster

release() { MACHINE=$machine VERSION=$1 quietly platformd deploy tests/peers/full/network/programs.yaml --name "p$machine"; }
run() { inside "$machine" "/p$machine/$1" "${@:2}"; } # run SERVICE COMMAND...
follow_logs() { on "$machine" docker logs --follow "$(container "$machine" "/p$machine/logs")" >"$dir/syslog-$1" 2>&1 & }
has_all_lines() { [ "$(cat "$dir"/syslog-{1,2} | matching -c 'GET /line')" = "$(cat "$dir/sent")" ]; }
replicas() { run web busybox wget -qO- 'http://prometheus:9090/api/v1/query?query=replica' | jq '[.data.result[].metric.name] | unique | {found: length}'; }

for machine in 1 2; do
    release 1
    expect "bridge-nf-call-iptables=$((machine - 1))" $((machine - 1)) on "$machine" sysctl -n net.bridge.bridge-nf-call-iptables

    run web env PGPASSWORD=test wait-for-it db:5432 -q -s -t 120 -- "$psql" -h db -U postgres -tAc 'SELECT 42' >"$dir/query" 2>&1 &
    waiting=$!
    expect_failure "wait-for-it finds no port before PostgreSQL listens" "*timeout occurred*" run web wait-for-it db:5432 -t 3
    run db sh -c ': >/tmp/go'
    wait "$waiting" || true
    expect "the query after wait-for-it succeeds" 42 cat "$dir/query"

    await "Prometheus finds three replicas" '"found": 3' replicas

    follow_logs 1
    # shellcheck disable=SC2016 # The inner shell expands it.
    run web sh -c 'until [ -e /tmp/end ]; do busybox wget -qO- 127.0.0.1/line; n=$((n + 1)); sleep 0.1; done; echo $n' >"$dir/sent" &
    sender=$!
    await "nginx's syslog arrives" "GET /line" cat "$dir/syslog-1"
    release 2
    follow_logs 2
    await "it follows an upgrade of the receiver" "GET /line" cat "$dir/syslog-2"
    run web sh -c ': >/tmp/end'
    wait "$sender"
    wait_for 30 "all $(cat "$dir/sent") lines have arrived" has_all_lines
    echo "ok: all $(cat "$dir/sent") lines have arrived"

    await "Sentinel reaches the replica" $'master-link-status\nok' run sentinel redis-cli -p 26379 sentinel replicas main
    run master redis-cli client pause 120000 >/dev/null
    await "Sentinel fails over" "$(address "$machine" "/p$machine/replica")" run sentinel redis-cli -p 26379 sentinel get-master-addr-by-name main
    expect "the replica takes writes" OK run sentinel redis-cli -h replica set key value
    quietly platformd delete --yes --purge "p$machine"
done
