#!/bin/bash
# Gets a certificate from Pebble, an ACME server for tests, through a host that runs no instance. Checks that a new leader
# renews it under requests, and that it stays while the server is down or refuses. Everything listens on loopback.
# Exits with 77 if Pebble is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
. tests/peers/common.bash

install_from_debian 'has_programs pebble pebble-challtestsrv openssl' pebble openssl ||
    not_run "pebble is not installed (Debian: apt-get install pebble openssl)"

platformd=$(binary_under_test)
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
umask 077

# Proxies and tasks outlive their agents. The proxies are found by the directory in their arguments; tasks end with it.
stop_all() {
    local proxies
    read -ra proxies -d '' < <(pgrep -f -- "proxy --socket $dir/") || true
    pids+=("${proxies[@]}")
    stop
}
trap stop_all EXIT

name=shop.example.com lifetime=42
acme=$(free_port) management=$(free_port) dns=$(free_port) http=$(free_port) https=$(free_port)
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble -keyout "$dir/pebble.key" \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE -out "$dir/pebble.pem" 2>/dev/null
# Every name leads to the third host.
pebble-challtestsrv -dns01 "127.0.0.1:$dns" -management "127.0.0.1:$(free_port)" -http01 '' -https01 '' -tlsalpn01 '' \
    -defaultIPv4 127.0.0.3 -defaultIPv6 '' >"$dir/dns.log" 2>&1 &
pids+=($!)
start_pebble() { # start_pebble REFUSED_NAME
    cat >"$dir/pebble.json" <<JSON
{"pebble": {"listenAddress": "127.0.0.1:$acme", "managementListenAddress": "127.0.0.1:$management",
 "certificate": "$dir/pebble.pem", "privateKey": "$dir/pebble.key", "httpPort": $http, "tlsPort": $https,
 "certificateValidityPeriod": $lifetime, "domainBlocklist": ["$1"]}}
JSON
    PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=0 \
        pebble -config "$dir/pebble.json" -dnsserver "127.0.0.1:$dns" >>"$dir/pebble.log" 2>&1 &
    pebble=$!
    pids+=("$pebble")
    wait_for 60 "Pebble" curl -fsS --cacert "$dir/pebble.pem" "https://127.0.0.1:$management/roots/0" -o "$dir/root.pem"
}
start_pebble example.net

"$platformd" secret create >"$dir/cluster.secret"
"$platformd" secret agent --cluster-secret-file "$dir/cluster.secret" >"$dir/agent.secret"
start_masters 3 --cluster-secret-file "$dir/cluster.secret" --acme-email ops@example.com \
    --acme-directory "https://127.0.0.1:$acme/dir" --acme-ca-file "$dir/pebble.pem"
for n in 1 2 3; do
    start_agent "agent$n" --hostname "127.0.0.$n" --cluster-secret-file "$dir/agent.secret" --proxy "127.0.0.$n" \
        --ingress-http "127.0.0.$n:$http" --ingress-https "127.0.0.$n:$https"
done

cat >"$dir/app.json" <<JSON
{"id": "/shop", "cpus": 0.1, "mem": 16, "ports": [$(free_port)], "constraints": [["hostname", "IS", "127.0.0.1"]],
 "cmd": "$platformd hello & while test -d $dir; do sleep 0.5; done; kill \$!", "labels": {"PLATFORMD_0_HOST": "$name"}}
JSON
"$platformd" deploy "$dir/app.json" >"$dir/commands.log" 2>&1 || fail "the app did not start"

get() { # get HOST_NUMBER
    curl -fsS --max-time 30 --cacert "$dir/root.pem" --resolve "$name:$https:127.0.0.$1" "https://$name:$https/"
}
show() { # show HOST_NUMBER FLAG_OF_OPENSSL_X509
    openssl s_client -connect "127.0.0.$1:$https" -servername "$name" </dev/null 2>/dev/null | openssl x509 -noout "$2"
}
serial() { show "$1" -serial; }
all_serve() { [ "$(serial 1) $(serial 2) $(serial 3)" = "$1 $1 $1" ]; }
# The pauses keep the load low.
has_other_than() { sleep 0.4 && [ "$(serial 1)" != "$1" ]; }
reports() { sleep 0.4 && "$platformd" cert list | grep -F "$1"; }

for n in 1 2 3; do wait_for 90 "a trusted certificate on host $n" get "$n"; done
first=$(serial 1)
[[ $(show 1 -text) == *"NIST CURVE: P-256"* ]] || fail "expected a key on P-256, whose handshakes are the cheapest"
redirect=$(curl -sS -o /dev/null -w '%{redirect_url}' --resolve "$name:$http:127.0.0.2" "http://$name:$http/cart")
[[ $redirect == "https://$name"*/cart ]] || fail "HTTP is not redirected: $redirect"
echo "curl trusts the certificate on three hosts; it was validated through one that runs no instance"

(
    while [ ! -e "$dir/done" ]; do
        for n in 1 2 3; do
            get "$n" >/dev/null 2>>"$dir/failed.log" || echo "a request to host $n failed" >>"$dir/failed.log"
            echo >>"$dir/sent"
        done
        sleep 0.2
    done
) &
requests=$!
pids+=("$requests")
leader=$(curl -fsS "http://${apis[1]}/v2/leader")
for n in 1 2 3; do [[ $leader != *"\"${apis[n]}\""* ]] || killed=$n; done
kill -KILL "${pid_of[master$killed]}"
wait "${pid_of[master$killed]}" 2>/dev/null || true
wait_for 90 "the renewal" has_other_than "$first"
second=$(serial 1)
wait_for 30 "the renewed certificate on all hosts" all_serve "$second"
touch "$dir/done"
wait "$requests"
[ ! -s "$dir/failed.log" ] || fail "requests failed"
for n in 1 2 3; do get "$n" >/dev/null; done
[ "$(cat "$dir"/master?.log | grep -c 'ACME account created')" = 1 ] || fail "expected one account"
[ "$(grep -c 'Issued certificate' "$dir/pebble.log")" = 2 ] || fail "expected two certificates"
echo "a new leader renewed it, and none of $(wc -l <"$dir/sent") requests failed"

kill "$pebble"
wait "$pebble" || true
wait_for 90 "a renewal that fails" reports "cannot reach the ACME server"
all_serve "$second" || fail "the certificate changed while the server was down"
# It has also forgotten the account.
start_pebble example.com
wait_for 90 "a refused order" reports "rejectedIdentifier"
all_serve "$second" || fail "the certificate changed after a refusal"
! grep -l "PRIVATE KEY" "$dir"/*.log || fail "a log has a key"
echo "the certificate stayed while the server was down, and when it refused"
