#!/bin/bash
# Puts HAProxy in three ways, nginx and Traefik in front of the ingress, whose host name has a certificate and so redirects
# plain HTTP. Each ends TLS. Exits with 77 if one of the programs is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
install_from_debian 'has_programs haproxy nginx openssl' haproxy nginx-light openssl ||
    not_run "HAProxy or nginx is not installed (Debian: apt-get install haproxy nginx-light openssl)"
has_programs traefik || install_from_conda_forge traefik=3.7.1 ||
    not_run "traefik is not installed (micromamba install -c conda-forge traefik)"
. tests/peers/socketio.bash
platformd=$(binary_under_test)
. tests/peers/front_door.bash

# The balancers connect from 127.0.0.1, the allowed client from 127.0.0.7.
start_master --service-ports "$service_ports"
start_ingress_agent --trusted-proxies 127.0.0.1
self_signed shop DNS:shop.test,DNS:www.shop.test
"$platformd" run --name shop --port "$(free_port)" --host shop.test --redirect-from www.shop.test --allow-from 127.0.0.7 --protected-paths /whoami \
    -- "${chat[*]} serve" >"$dir/commands.log" 2>&1 || fail "the app did not start"
"$platformd" cert add "$dir/shop.pem" >>"$dir/commands.log" 2>&1 || fail "the certificate was refused"

header=$(free_port) protocol=$(free_port) again=$(free_port) plain=$(free_port) nginx=$(free_port) traefik=$(free_port)
cat >"$dir/haproxy.cfg" <<CONFIG
global
    maxconn 100
defaults
    mode http
    timeout connect 10s
    timeout client 30s
    timeout server 30s
    option httpchk GET /.well-known/platformd/ready
listen header
    bind 127.0.0.1:$header ssl crt $dir/shop.pem
    bind 127.0.0.1:$plain
    option forwardfor
    http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
    server a 127.0.0.1:$http check inter 200
listen protocol
    mode tcp
    bind 127.0.0.1:$protocol ssl crt $dir/shop.pem
    server a 127.0.0.1:$http send-proxy-v2-ssl check inter 200
listen again
    bind 127.0.0.1:$again ssl crt $dir/shop.pem
    option forwardfor
    server a 127.0.0.1:$https ssl verify none check inter 200
CONFIG
haproxy -db -f "$dir/haproxy.cfg" >"$dir/haproxy.log" 2>&1 &
pids+=($!)

cat >"$dir/nginx.conf" <<CONFIG
daemon off;
master_process off;
pid $dir/nginx.pid;
events {}
http {
    access_log off;
    $(for name in client_body proxy fastcgi uwsgi scgi; do echo "${name}_temp_path $dir/nginx-$name;"; done)
    server {
        listen 127.0.0.1:$nginx ssl;
        ssl_certificate $dir/shop.crt;
        ssl_certificate_key $dir/shop.key;
        location / {
            proxy_pass http://127.0.0.1:$http;
            proxy_set_header Host \$host;
            proxy_set_header X-Forwarded-For \$proxy_add_x_forwarded_for;
            proxy_set_header X-Forwarded-Proto \$scheme;
            proxy_set_header X-Forwarded-Port \$server_port;
        }
    }
}
CONFIG
nginx -e stderr -c "$dir/nginx.conf" >"$dir/nginx.log" 2>&1 &
pids+=($!)

cat >"$dir/traefik.yaml" <<CONFIG
tls: {certificates: [{certFile: $dir/shop.crt, keyFile: $dir/shop.key}]}
http:
  routers: {all: {rule: 'PathPrefix(\`/\`)', service: ingress, tls: {}}}
  services: {ingress: {loadBalancer: {servers: [{url: 'http://127.0.0.1:$http'}]}}}
CONFIG
traefik --global.checkNewVersion=false --global.sendAnonymousUsage=false --providers.file.filename="$dir/traefik.yaml" \
    --entryPoints.websecure.address="127.0.0.1:$traefik" >"$dir/traefik.log" 2>&1 &
pids+=($!)

get() { # get CLIENT URL FLAG...
    curl -sS --max-time 30 --cacert "$dir/shop.crt" --connect-to ::127.0.0.1: --interface "$@"
}
target() { get 127.0.0.7 "$1" -o /dev/null -w '%{http_code} %{redirect_url}'; }
redirects() { [[ $(target "http://shop.test:$http/") == 308* ]]; }
wait_for 30 "the certificate" redirects
for way in "$header HAProxy with X-Forwarded-Proto" "$protocol HAProxy with the PROXY protocol" \
    "$again HAProxy with TLS but no SNI" "$nginx nginx" "$traefik Traefik"; do
    read -r port name <<<"$way"
    wait_for 60 "$name" get 127.0.0.7 "https://shop.test:$port/whoami" -f
    expect_match "$name" 'https 127.0.0.7*' get 127.0.0.7 "https://shop.test:$port/whoami"
    expect_match "  another client" '*from 127.0.0.8 are not allowed*' \
        get 127.0.0.8 "https://shop.test:$port/whoami" -H 'X-Forwarded-For: 127.0.0.7'
    expect "  www" "308 https://shop.test:$port/a" target "https://www.shop.test:$port/a"
done
expect "plain HTTP through HAProxy" '308 https://shop.test/a' target "http://shop.test:$plain/a"
expect_match "a WebSocket behind Traefik" 'echo wss *' \
    "${chat[@]}" websocket "wss://127.0.0.1:$traefik/ws" "shop.test:$traefik" "$dir/shop.crt"
! grep 'is DOWN' "$dir/haproxy.log" || fail "a check of HAProxy failed"
