#!/bin/bash
# Usage: shop.sh up | down | deploy | test
#   up       builds the shop, and runs it on 'platformd dev'. Repeat it to upgrade the services whose code has changed
#   down     stops that cluster. Its data stays in SHOP_DIR
#   deploy   builds the shop, and runs it on the cluster at PLATFORMD_URL, whose agents must be on this machine
#   test     runs the tests of the three services
# Variables:
#   SHOP_DIR           builds and state; default: /var/tmp/shop-UID
#   SHOP_DATACENTERS   for up; default: 2
#   SHOP_DNS           for deploy, the agents' --dns; default: 127.0.0.1:8600
#   JDBC_JAR           PostgreSQL's driver; default: that of Debian
set -euo pipefail
cd "$(dirname "$0")"
dir=${SHOP_DIR:-/var/tmp/shop-$UID}
jdbc=${JDBC_JAR:-/usr/share/java/postgresql.jar}
for programs in /usr/lib/postgresql/*/bin; do PATH=$PATH:$programs; done
export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_NOLOGO=1 PYTHONDONTWRITEBYTECODE=1

fail() { echo "error: $*" >&2; exit 1; }
has() { command -v "$@" >/dev/null; }

prepare() {
    local missing=()
    has platformd || [ "$1" = test ] || missing+=("platformd: cargo build, and add target/debug to PATH")
    has javac || missing+=("Java 17 or later: apt install default-jdk-headless")
    [ -f "$jdbc" ] || missing+=("PostgreSQL's JDBC driver: apt install libpostgresql-jdbc-java, or set JDBC_JAR")
    has dotnet || missing+=("the SDK of .NET 8: conda install -c conda-forge dotnet=8, in an activated environment")
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 10))' 2>/dev/null || missing+=("Python 3.10 or later: apt install python3")
    has initdb || missing+=("PostgreSQL: apt install postgresql")
    has redis-server || missing+=("Redis 6.2 or later: apt install redis-server")
    has curl || missing+=("curl: apt install curl")
    [ ${#missing[@]} = 0 ] || fail "the shop needs$(printf '\n  %s' "${missing[@]}")"
    mkdir -p "$dir/build"
    [ -O "$dir" ] || fail "$dir belongs to another user; set SHOP_DIR"
}

build_orders() { # build_orders DIR
    javac -Xlint:all -Werror -d "$1/classes" orders/src/shop/orders/*.java
    cp orders/src/shop/orders/schema.sql "$1/classes/shop/orders/"
    jar --create --file "$1/orders.jar" -C "$1/classes" .
    cp "$jdbc" "$1/"
}
build_catalog() { dotnet_build catalog/src "$1"; }
build_storefront() { cp storefront/*.py "$1/"; }
dotnet_build() { dotnet build "$1" -c Release -v quiet --disable-build-servers --artifacts-path "$dir/build/dotnet" -o "$2"; }

# Each state of the code has its own directory, so old instances keep their files, and a rollback finds them.
declare -A builds
build() {
    for service in orders catalog storefront; do
        local out
        out=$dir/build/$service-$(find "$service" -type f -print0 | sort -z | xargs -0 cat | sha256sum | cut -c 1-12)
        builds[$service]=$out
        [ ! -d "$out" ] || continue
        echo "Building $service"
        rm -rf "$out.new" && mkdir "$out.new"
        trap 'cat "$dir/build.log" >&2' EXIT
        "build_$service" "$out.new" >"$dir/build.log"
        trap - EXIT
        mv "$out.new" "$out"
    done
}

deploy_file() { if [ "$UID" = 0 ]; then platformd deploy "$1"; else sed '/^ *user: nobody/d' "$1" | platformd deploy -; fi; }

# Deploys to PLATFORMD_URL.
deploy() { # deploy DNS_SERVER
    platformd secret set /shop/db-password --generate
    platformd secret set /shop/redis-password --generate
    # Datacenters share no secrets, but all storefronts need the same token.
    [ -s "$dir/token" ] || (umask 077 && python3 -c 'import secrets; print(secrets.token_hex(), end="")' >"$dir/token")
    platformd secret set /shop/replication-token <"$dir/token"
    platformd kv put --detach shop/path "$PATH"
    platformd kv put --detach shop/dns-server "$1"
    for service in "${!builds[@]}"; do platformd kv put --detach "shop/build/$service" "${builds[$service]}"; done
    deploy_file shop.yaml
    platformd job deploy audit.yaml
    platformd autoscale shop/storefront --min 2 --max 4 --requests 8
}

deploy_prometheus() { # deploy_prometheus DATACENTER ADDRESS
    mkdir -p "$dir/prometheus-$1"
    cp ../monitoring/alerts.yml "$dir/prometheus-$1/"
    sed "s/dc1/$1/; s/127.0.0.1:8080/$2:8080/" ../monitoring/prometheus.yml >"$dir/prometheus-$1/prometheus.yml"
    platformd kv put --detach shop/prometheus-config "$dir/prometheus-$1"
    deploy_file observability/prometheus.yaml
}

# The lock is held for as long as dev runs.
is_running() { [ -f "$dir/dev.pid" ] && ! flock --nonblock "$dir/dev.pid" true; }

up() {
    local count=${SHOP_DATACENTERS:-2} addresses=(127.0.0.1 127.0.2.1 127.0.3.1)
    unset PLATFORMD_TOKEN PLATFORMD_CONTEXT PLATFORMD_DC
    if has opensearch; then export PLATFORMD_LOG_SINK=${PLATFORMD_LOG_SINK:-elasticsearch://127.0.0.1:9200/logs}; fi
    if ! is_running; then
        ! curl -s -o /dev/null 127.0.0.1:8080 || fail "another program has port 8080; stop it first"
        setsid flock --no-fork "$dir/dev.pid" platformd dev --data-dir "$dir/cluster" --datacenters "$count" \
            --ingress-https 127.0.0.1:8443 >"$dir/dev.log" 2>&1 </dev/null &
        echo $! >"$dir/dev.pid"
        until curl -fs -o /dev/null 127.0.0.1:8080/ready; do
            kill -0 $! 2>/dev/null || fail "platformd dev has ended: $(tail -n 5 "$dir/dev.log")"
            sleep 0.2
        done
    fi
    : >"$dir/ca.pem"
    for number in $(seq "$count"); do
        local address=${addresses[number - 1]}
        echo "Deploying to dc$number"
        export PLATFORMD_URL=http://$address:8080
        deploy "$address:8600"
        platformd ca --hosts >>"$dir/ca.pem"
        if has prometheus; then deploy_prometheus "dc$number" "$address"; fi
    done
    export PLATFORMD_URL=http://127.0.0.1:8080
    if has opensearch; then deploy_file observability/opensearch.yaml; fi
    cat <<END

Shop:     https://shop.localhost:8443, and the next port for each further datacenter
Trust:    $dir/ca.pem
Web UI:   http://localhost:8080/ui/
Metrics:  $(has prometheus && echo http://localhost:9090 || echo 'off; needs Prometheus: apt install prometheus')
Logs:     $(has opensearch && echo http://localhost:9200/logs/_search || echo 'off; needs OpenSearch: conda install -c conda-forge opensearch')
END
}

down() {
    is_running || return 0
    kill "$(cat "$dir/dev.pid")"
    flock --timeout 120 "$dir/dev.pid" true || fail "platformd dev has not ended; see $dir/dev.log"
}

run_tests() {
    local as_user=() free_port='import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'
    work=$(mktemp -d)
    trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT
    [ "$UID" != 0 ] || { chown nobody "$work" && as_user=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups); }
    TEST_POSTGRES_PORT=$(python3 -c "$free_port") TEST_REDIS_PORT=$(python3 -c "$free_port")
    export TEST_POSTGRES_PORT TEST_REDIS_PORT
    (cd "$work" && "${as_user[@]}" initdb -D db -U orders -A trust --no-sync >/dev/null)
    (cd "$work" && exec "${as_user[@]}" postgres -D db -p "$TEST_POSTGRES_PORT" -k '' 2>postgres.log) &
    redis-server --bind 127.0.0.1 --port "$TEST_REDIS_PORT" --requirepass test --save '' >/dev/null &
    javac -cp "${builds[orders]}/orders.jar" -d "$work/java" orders/test/shop/orders/*.java
    dotnet_build catalog/test "$work/dotnet" >"$dir/build.log" || fail "$(cat "$dir/build.log")"
    timeout 60 sh -c "until pg_isready -q -h 127.0.0.1 -p $TEST_POSTGRES_PORT; do sleep 0.2; done" || fail "$(cat "$work/postgres.log")"
    java -cp "$work/java:${builds[orders]}/*" shop.orders.Tests
    dotnet "$work/dotnet/Tests.dll"
    python3 storefront/tests.py
}

case ${1:-} in
up) prepare up; build; up ;;
down) down ;;
deploy)
    export PLATFORMD_URL=${PLATFORMD_URL:-http://127.0.0.1:8080}
    prepare deploy; build; deploy "${SHOP_DNS:-127.0.0.1:8600}"
    ;;
test) prepare test; build; run_tests ;;
*) sed -n '2,/^set/ s/^# \?//p' shop.sh >&2; exit 2 ;;
esac
