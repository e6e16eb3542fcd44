#!/bin/bash
# examples/shop with the real Java, .NET, Python, PostgreSQL, Redis, OpenSearch and Prometheus. It runs in namespaces of its
# own, so that the commands of the tour can use their ports and directories.
#
# Usage: shop.sh [tests] [tour] [orders]
#   tests    the tests of the services
#   tour     the commands of README.md, on two datacenters
#   orders   1,000 orders during upgrades of all services and a kill of the leader
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)
[ $# -gt 0 ] || set -- tests tour orders

if [ "$1" != inside ]; then
    isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    "${isolated[@]}" true 2>/dev/null || not_run "cannot create namespaces"
    packages=(libpostgresql-jdbc-java postgresql redis-server prometheus python3 curl iproute2)
    [ -x /usr/bin/javac ] || packages+=(default-jdk-headless)
    dpkg -s "${packages[@]}" >/dev/null 2>&1 || apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null 2>&1 ||
        not_run "cannot install ${packages[*]}"

    status=0
    output=$(PATH=/usr/bin:/bin SHOP_DIR=$dir/unused JDBC_JAR=/nowhere examples/shop/shop.sh up 2>&1) || status=$?
    [[ $status = 1 && $output = *"apt install libpostgresql-jdbc-java"* ]] || { echo "error: without the driver: $output" >&2; exit 1; }
    echo "ok: shop.sh says what is missing"

    install_from_conda_forge dotnet=8.0.408 || not_run "cannot install .NET from conda-forge"
    # With Debian's Java: this OpenSearch does not run on the latest one.
    micromamba create -y -q -p "$dir/opensearch" -c conda-forge --no-deps opensearch=2.19.1 >"$dir/opensearch.out" 2>&1 ||
        not_run "cannot install OpenSearch from conda-forge"
    chmod 755 "$dir"
    mkdir "$dir/bin" && ln -s "$binary" "$dir/bin/platformd"
    PATH=$dir/bin:$dir/dotnet/lib/dotnet:$dir/opensearch/bin:/usr/bin:/usr/sbin:/bin:/sbin HOME=$dir PLATFORMD_TEST_BINARY=$binary \
        "${isolated[@]}" bash tests/peers/full/shop.sh inside "$@"
    exit
fi

unset http_proxy HTTP_PROXY https_proxy HTTPS_PROXY PLATFORMD_URL SHOP_DIR SHOP_DATACENTERS
export PLATFORMD_RUNTIME=process
ip link set lo up
mount -t tmpfs none /var/tmp
# All processes end with this one, so no agent could remove its cgroups.
umount --recursive --lazy /sys/fs/cgroup 2>/dev/null || true

tour() {
    python3 tests/peers/full/shop/tour.py examples/shop/README.md "examples/shop/shop.sh down=tests/peers/full/shop/monitoring.bash" || {
        platformd status >&2 || true
        tail -n 20 /var/tmp/shop-*/dev.log >&2
        exit 1
    }
    echo "ok: the tour"
}

stored_orders() { sed 's|.*|url = 127.0.0.1:10102/orders/&|' "$dir/placed" | curl -fsS --config - | cut -d '"' -f 4 | sort; }
orders() {
    local masters=127.0.0.1:5050,127.0.0.1:5052,127.0.0.1:5054 processes=() round=0 load leader
    export PLATFORMD_URL=http://127.0.0.1:8080,http://127.0.0.1:8081,http://127.0.0.1:8082 CURL_CA_BUNDLE=$dir/ca.pem
    for number in 0 1 2; do
        platformd master --data-dir "/var/tmp/master-$number" --http "127.0.0.1:808$number" --cluster "127.0.0.1:$((5050 + 2 * number))" \
            --masters $masters --dns off >"$dir/master-$number.log" 2>&1 &
        processes[number]=$!
        disown
    done
    platformd agent --data-dir /var/tmp/agent --masters $masters --resources 'cpus:4;mem:8192' --ingress-https 127.0.0.1:8443 \
        >"$dir/agent.log" 2>&1 &
    disown
    wait_for 60 "the agent is registered" curl -fs 127.0.0.1:5051/ready
    examples/shop/shop.sh deploy >"$dir/deploy.log" 2>&1 || fail "the shop does not start"
    wait_for 60 "the cluster has an authority" bash -c "platformd ca --hosts >$CURL_CA_BUNDLE"
    wait_for 60 "the page has the products" bash -c 'curl -fs https://shop.localhost:8443 | grep Teapot'

    python3 examples/shop/load.py 25 >"$dir/placed" 2>"$dir/load.log" &
    load=$!
    upgrade() { platformd update "shop/$1" --env "RELEASE=$round" "${@:2}" >>"$dir/upgrades.log" 2>&1 || fail "the upgrade of $1 failed"; }
    until [ "$round" -gt 0 ] && [ "$(wc -l <"$dir/placed")" -ge 1000 ]; do
        round=$((round + 1))
        [ "$round" -le 20 ] || fail "only $(wc -l <"$dir/placed") orders were placed"
        upgrade orders
        upgrade catalog
        upgrade storefront --detach
        if [ "$round" = 1 ]; then
            leader=$(curl -fsS 127.0.0.1:8080/v2/leader | grep -o ':808.' | cut -c 5)
            kill -9 "${processes[leader]}"
            wait_for 60 "another master leads" bash -c "platformd status | grep 'Masters: *2 of 3'"
        fi
        platformd wait shop/storefront >>"$dir/upgrades.log" 2>&1 || fail "the upgrade of storefront failed"
    done
    kill $load
    wait $load || fail "requests have failed"
    count=$(wc -l <"$dir/placed")
    echo "ok: $(cat "$dir/load.log"), during $round upgrades of each service and a kill of the leader"

    check_model() {
        # Three events list the products, and each order has one teapot.
        wait_for 120 "the read model counts $count orders" \
            bash -c "curl -fs 127.0.0.1:10102/sold | xargs | grep -x '$((count + 3)) pot $count'"
        expect "each order is in the $1 exactly once" "$(sort "$dir/placed")" stored_orders
        expect "the audit agrees" "the read model is correct up to event $((count + 3))" platformd job run shop.audit
    }
    check_model "read model"
    platformd restart shop/orders-db shop/events shop/catalog-db >>"$dir/upgrades.log" 2>&1 || fail "the databases do not restart"
    check_model "rebuilt read model"
}

for part in "${@:2}"; do
    case $part in
    tests) examples/shop/shop.sh test ;;
    tour | orders) "$part" ;;
    *) fail "unknown part '$part'; expected tests, tour or orders" ;;
    esac
done
