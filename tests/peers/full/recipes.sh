#!/bin/bash
# Runs the commands and files of docs/guides/recipes.md on the cluster of the tutorial, and checks what its text says about them.
#
# HAProxy stands in for Cloudflare. The image postgres:18 has PostgreSQL 18 from conda-forge, and postgres:17.5 has Debian's version.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
# shellcheck source=tests/peers/tutorial.bash
source tests/peers/tutorial.bash
if [ "${1:-}" != inside ]; then
    install_outside_services
    install_from_debian 'has_programs haproxy' haproxy || not_run "cannot install HAProxy"
    # The subshell keeps its programs out of PATH.
    (install_from_conda_forge postgresql=18) || not_run "cannot install PostgreSQL 18 from conda-forge"
    export NEW_POSTGRES=$dir/postgresql
    install_and_isolate tests/peers/full/recipes.sh
fi
page=$dir/recipes.md shop=$dir/ann/examples/compose ranges_address=$outside:9002
sed -e 's/10\.0\.0\./198.51.100./g' -e "s|https://www.cloudflare.com|http://$ranges_address|g" docs/guides/recipes.md >"$page"

in_shop() { on 1 env --chdir "$shop" HOME="$dir/ann" "$@"; }
get() { on 1 curl --fail --silent --show-error --max-time 60 "https://$1" "${@:2}"; }
follow_recipe() { # follow_recipe HEADING [HOOK]
    awk -v heading="## $1" '/^## / { inside = $0 == heading } inside' "$page" | sed 's/^ci[$] /$ ci /' >"$dir/recipe.md"
    follow_on 1 "$shop" "$dir/recipe.md" "${@:2}"
}
# The command `ci` then runs its arguments with the variables of the page and this token, and without a login.
configure_ci() { # configure_ci TOKEN_NAME DB_PASSWORD
    {
        echo '#!/bin/sh -e'
        block_of "$page" sh PLATFORMD_URL
        echo "exec env XDG_CONFIG_HOME=$dir/runner PLATFORMD_TOKEN=\$(cat ~/$1.token) DB_PASSWORD=$2 \"\$@\""
    } >"$dir/bin/ci"
    chmod +x "$dir/bin/ci"
}

start_shop() {
    echo "198.51.100.2 pr-42.preview.example.com staging.example.com" >>"$dir/machine-1/etc/hosts"
    quietly platformd settings set acme-email ops@example.com
    block_of docs/tutorial.md yaml shop.example.com >"$shop/compose.override.yaml"
    quietly in_shop platformd deploy .
    wait_for 120 "the shop has a certificate" get shop.example.com/orders
    quietly get shop.example.com/orders --data teapot
    write_credentials "$dir/s3.env"
    quietly platformd volumes backup-to "s3:http://$store_address/backups" --env-file "$dir/s3.env" --schedule "$rare_schedule"
    quietly platformd volumes backup
    block_of "$page" yaml REPLICAS >"$shop/compose.override.yaml"
}

check_ci() {
    configure_ci shop-ci only-for-this-example
    follow_recipe "Deploy from CI"
}

check_preview() {
    configure_ci preview-ci only-for-previews
    follow_recipe "A preview per branch"
    expect_failure "the token of previews cannot change the shop" "*your token covers only /preview*" in_shop ci platformd deploy .
    expect_match "the volume of the preview stays" "*/preview/pr-42*" platformd volumes list
    expect "the shop has no order of the preview" "1 teapot" get shop.example.com/orders
}

check_staging() {
    block_of "$page" yaml staging.example.com >"$shop/staging.yaml"
    follow_recipe "Staging from last night's backup"
    expect_failure "staging refuses the password of production" "*password authentication failed*" \
        platformd job run --like staging/migrate -- psql postgres://shop:only-for-this-example@db/shop -c 'SELECT 1'
    expect "the shop has no order of staging" $'1 teapot\n2 kettle' get shop.example.com/orders
    quietly platformd delete --yes --purge staging
}

# HAProxy trusts only the origin's certificate, and curl does not trust that one. So a request succeeds only through HAProxy.
start_cloudflare() {
    local name
    for name in edge origin; do
        openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj "/CN=$name" -addext subjectAltName=DNS:shop.example.com \
            -addext basicConstraints=critical,CA:FALSE -keyout "$dir/ann/$name.key" -out "$dir/ann/$name.crt" 2>/dev/null
    done
    cat "$dir"/ann/edge.{crt,key} >"$dir/edge.pem"
    cat "$dir/ann/edge.crt" >>"$CURL_CA_BUNDLE"
    cat >"$dir/haproxy.cfg" <<CONFIG
global
    maxconn 100
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend ranges
    bind $ranges_address
    http-request return content-type text/plain string "192.0.2.0/24\n$outside/32" if { path /ips-v4 }
    http-request return content-type text/plain string "2001:db8::/32" if { path /ips-v6 }
listen edge
    bind $outside:443 ssl crt $dir/edge.pem
    option forwardfor
    http-request set-header X-Forwarded-Proto https
    server m2 198.51.100.2:443 ssl verify required ca-file $dir/ann/origin.crt sni str(shop.example.com)
CONFIG
    haproxy -db -f "$dir/haproxy.cfg" >"$dir/haproxy.log" 2>&1 &
    pids+=($!)
    wait_for 30 "HAProxy listens" curl -fsS "http://$ranges_address/ips-v4"
    point_shop_to "$outside"
}
logged_client() { platformd logs shop/web --requests | grep -F " GET $1 " | cut -d ' ' -f 2; } # logged_client PATH

check_cloudflare() {
    local log='platformd logs shop/web --requests'
    start_cloudflare
    follow_recipe "Cloudflare in front" "$log=timeout 60 sh -c 'until $log | grep \"GET /health\"; do sleep 0.2; done'"
    quietly get shop.example.com/ --header 'X-Forwarded-For: 203.0.113.9'
    wait_for 60 "the request is logged" logged_client /
    expect "a visitor cannot choose its address" 198.51.100.1 logged_client /
    expect "the machines still answer directly" ok \
        get shop.example.com/health --resolve shop.example.com:443:198.51.100.3 --cacert "$dir/ann/origin.crt"
}

# The image has the data directory and the volume of the original, which differ from those of version 17.
load_new_postgres() {
    local root=$dir/postgres home=/opt${NEW_POSTGRES:4} number
    mkdir "$dir/images"
    start_image "$root" postgres
    quietly add_programs "$root" "$NEW_POSTGRES"/bin/{postgres,initdb,pg_ctl,pg_isready,psql} "$NEW_POSTGRES"/lib/{plpgsql,dict_snowball}.so
    tar -c --exclude={man,doc,terminfo} -C / "${NEW_POSTGRES#/}/share" | tar -x -C "$root"
    # The programs contain their path. It may be below /dev, which a container mounts over, so they get another of the same length.
    mkdir -p "$root${home%/*}"
    [ "$home" = "$NEW_POSTGRES" ] || mv "$root$NEW_POSTGRES" "$root$home"
    LC_ALL=C sed -i "s|$NEW_POSTGRES|$home|g" "$root$home"/bin/*
    install -d -o 999 -g 999 -m 1777 "$root"/var/lib/postgresql{,/18,/18/docker}
    install tests/peers/compose/postgres-entrypoint.sh "$root/usr/local/bin/docker-entrypoint.sh"
    add_image "$root" postgres:18 '{"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["postgres"], "StopSignal": "SIGINT",
        "Env": ["PATH='"$image_path:$home"'/bin", "PGDATA=/var/lib/postgresql/18/docker"],
        "Volumes": {"/var/lib/postgresql": {}}, "ExposedPorts": {"5432/tcp": {}}}' | jq --slurp . >"$dir/images/manifest.json"
    for number in 1 2 3; do tar -C "$dir/images" -c . | on "$number" docker load --quiet >/dev/null; done
    rm -r "$root" "$dir/images"
}
keep_ordering() {
    local number=0
    until [ -e "$dir/orders-end" ]; do
        get shop.example.com/orders --data "cup-$((++number))" 2>/dev/null || true
        sleep 0.2
    done
}
missing_orders() { sed -E 's/^Order ([0-9]+):/\1/' "$dir/confirmed" | matching -vxFf "$dir/orders"; }

check_new_postgres() {
    local customer
    load_new_postgres
    block_of "$page" yaml db18 >"$shop/db18.yaml"
    on "$(volume shop '.hostname[-1:]')" docker events --filter event=start --filter event=die \
        --format '{{.Action}} {{index .Actor.Attributes "platformd.app"}}' >"$dir/events" 2>&1 &
    keep_ordering >"$dir/confirmed" &
    customer=$!
    pids+=("$customer")
    wait_for 60 "an order is confirmed" test -s "$dir/confirmed"
    follow_recipe "A new major version of PostgreSQL"
    expect "db18 has ended before db opens its files" $'start /shop/db18\ndie /shop/db18\nstart /shop/db' \
        matching -x -e '.* /shop/db18' -e 'start /shop/db' "$dir/events"
    touch "$dir/orders-end"
    wait "$customer"
    get shop.example.com/orders --data spoon >>"$dir/confirmed"
    get shop.example.com/orders >"$dir/orders"
    expect "the new version has all $(wc -l <"$dir/confirmed") confirmed orders" "" missing_orders
    quietly platformd rollback shop --include db --yes
    expect_match "the rollback returns to the old files" "1 teapot*cup-*" get shop.example.com/orders
    expect "which lack later orders" 0 count_matching spoon get shop.example.com/orders
}

start_tutorial_machines
start_acme_server
start_store
create_cluster
start_shop
check_ci
check_preview
check_staging
check_cloudflare
check_new_postgres
echo "all checks passed"
