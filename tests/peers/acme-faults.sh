#!/bin/bash
# Orders a certificate for a private name from Pebble, through the proxy in https_proxy (acme_faults.py). A download that
# fails costs no second certificate, even if the master dies. Then `cert renew` and the server ask for renewals.
# Exits with 77 if Pebble is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
install_from_debian 'has_programs pebble pebble-challtestsrv openssl python3' pebble openssl python3 ||
    not_run "pebble is not installed (Debian: apt-get install pebble openssl python3)"
platformd=$(binary_under_test)
. tests/peers/front_door.bash

# No renewal is due within the lifetime of the script, and the server is asked for advice every 15 s.
name=wiki.internal lifetime=360
acme=$(free_port) management=$(free_port) dns=$(free_port) proxy=$(free_port)
self_signed pebble IP:127.0.0.1
pebble-challtestsrv -dns01 "127.0.0.1:$dns" -management "127.0.0.1:$(free_port)" -http01 '' -https01 '' -tlsalpn01 '' \
    -defaultIPv4 127.0.0.1 -defaultIPv6 '' >"$dir/dns.log" 2>&1 &
pids+=($!)
cat >"$dir/pebble.json" <<JSON
{"pebble": {"listenAddress": "127.0.0.1:$acme", "managementListenAddress": "127.0.0.1:$management",
 "certificate": "$dir/pebble.crt", "privateKey": "$dir/pebble.key", "httpPort": $http, "tlsPort": $https,
 "certificateValidityPeriod": $lifetime, "profiles": {"default": {"validityPeriod": $lifetime}}}}
JSON
PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config "$dir/pebble.json" -dnsserver "127.0.0.1:$dns" >"$dir/pebble.log" 2>&1 &
pids+=($!)
python3 tests/peers/acme_faults.py "$proxy" "$acme" "$dir" >"$dir/proxy.log" 2>&1 &
pids+=($!)
wait_for 60 "Pebble" curl -fsS --noproxy '' --proxy "127.0.0.1:$proxy" --cacert "$dir/pebble.crt" "https://127.0.0.1:$acme/dir"
curl -fsS --cacert "$dir/pebble.crt" "https://127.0.0.1:$management/roots/0" -o "$dir/root.pem"

start() {
    https_proxy=http://127.0.0.1:$proxy no_proxy='' NO_PROXY='' start_master --service-ports "$service_ports" \
        --acme-email ops@example.com --acme-directory "https://127.0.0.1:$acme/dir" --acme-ca-file "$dir/pebble.crt"
}
issued() { grep -c 'Issued certificate' "$dir/pebble.log"; }
has_issued() { [ "$(issued)" = "$1" ]; }
reports() { sleep 0.4 && "$platformd" cert list | grep -F "$1"; }
get() { curl -sS --cacert "$dir/root.pem" --connect-to ::127.0.0.1: -o /dev/null -w '%{http_code}' "https://$name:$https/" "$@"; }

touch "$dir/no-download"
start
# shellcheck disable=SC2119
start_ingress_agent
"$platformd" run --name wiki --port "$(free_port)" --host "$name" --allow-from 127.0.0.7 \
    -- "$platformd hello & while test -d $dir; do sleep 0.5; done; kill \$!" >"$dir/commands.log" 2>&1 ||
    fail "the app did not start"
wait_for 90 "a download that fails" reports 503
reports 503
kill -KILL "${pid_of[master]}"
wait "${pid_of[master]}" 2>/dev/null || true
rm "$dir/no-download"
start
wait_for 90 "a trusted certificate" get
expect "certificates issued for $(grep -c 'certZ.* 503' "$dir/proxy.log") failed downloads and a restart" 1 issued
expect "the page, for an allowed client" 200 get --interface 127.0.0.7

expect_match "cert renew" "*obtained a certificate for $name*" "$platformd" cert renew "$name"
has_issued 2 || fail "expected a second certificate"
touch "$dir/revoked"
wait_for 60 "the renewal that the server asks for" has_issued 3
echo "the server's renewal information caused a third one"
! grep -l "PRIVATE KEY" "$dir"/*.log || fail "a log has a key"
