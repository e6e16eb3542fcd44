#!/bin/bash
# Opens a page with a password in Chromium, and changes and deletes its secret. Exits with 77 if Chromium or htpasswd is not
# installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/browser.bash
install_from_debian 'has_programs htpasswd openssl' apache2-utils openssl ||
    not_run "htpasswd is not installed (Debian: apt-get install apache2-utils openssl)"
. tests/peers/front_door.bash

service=$(free_port)
start_master --service-ports "$service_ports"
# shellcheck disable=SC2119
start_ingress_agent
self_signed wiki DNS:wiki.test,DNS:www.wiki.test
set_users() { htpasswd -nbB ann "$1" | "$platformd" secret set wiki-users >>"$dir/commands.log" 2>&1; }
set_users 'grüne Äpfel'
"$platformd" run --name wiki --host wiki.test --redirect-from www.wiki.test --basic-auth wiki-users --port "$service" \
    -- "$platformd hello & while test -d $dir; do sleep 0.5; done; kill \$!" >>"$dir/commands.log" 2>&1 ||
    fail "the app did not start"
"$platformd" cert add "$dir/wiki.pem" >>"$dir/commands.log" 2>&1

status() { curl -sS --cacert "$dir/wiki.crt" --connect-to ::127.0.0.1: -o /dev/null -w '%{http_code}' "$@"; }
answers() { [ "$(status "https://wiki.test:$https/" -u "$2")" = "$1" ]; }
wait_for 30 "the page" answers 200 'ann:grüne Äpfel'
python3 tests/peers/browser_password.py "$driver" "$screenshots" "$http" "$https"
expect "the service port" 401 status "http://127.0.0.1:$service/"

set_users next
wait_for 30 "the new password" answers 200 ann:next
expect "the earlier password" 401 status "https://wiki.test:$https/" -u 'ann:grüne Äpfel'
"$platformd" secret delete wiki-users --force >>"$dir/commands.log" 2>&1
wait_for 30 "the end of the password" answers 503 ann:next
expect "without the secret" 503 status "http://127.0.0.1:$service/" -u ann:next
{ "$platformd" status 2>&1 || true; } | grep -F 'has no usable passwords' || fail "status does not name the secret"
