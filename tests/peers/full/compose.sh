#!/bin/bash
# examples/compose under Compose, and on two agents with Docker engines of their own.
#
# Usage: compose.sh [guide] [cluster]
#   guide     the commands of docs/guides/compose.md
#   cluster   upgrades, migrations, data, a second copy, everyday commands, encryption, and connections during an upgrade of platformd
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/compose/shop.bash
source tests/peers/compose/shop.bash
if [ "${1:-}" != inside ]; then
    export PARTS=${*:-guide cluster}
    install_and_isolate tests/peers/full/compose.sh
fi
two_hosts+=(client.yaml)

containers() { for number in 1 2; do on "$number" docker ps --quiet; done | sort; }

check_same_file() {
    local before runs
    before=$(containers) runs=$(migrations)
    deploy
    expect "the same file restarts nothing" "$before" containers
    expect "and does not run the migration" "$runs" migrations
}

deploy_broken_release() {
    local status=0
    TAG=3.12 platformd deploy "${two_hosts[@]}" >"$dir/broken.out" 2>&1 || status=$?
    [ "$status" = 6 ] || fail "the deployment of a failing migration has exited with $status: $(cat "$dir/broken.out")"
    grep -q 'table "no_such_table" does not exist' "$dir/broken.out" || fail "no error of psql in: $(cat "$dir/broken.out")"
}
check_failing_migration() {
    local web runs
    web=$(container 2 /shop/web) runs=$(migrations)
    echo 'DROP TABLE no_such_table;' >>schema.sql
    under_load deploy_broken_release
    expect "after a failed migration, the old version serves" 3.13 version 1
    expect "from the same containers" "$web" container 2 /shop/web
    expect "and no migration was repeated" "$runs" migrations
    cp "$repository/examples/compose/schema.sql" .
    TAG=3.12 deploy
    expect "the corrected release serves" 3.12 version 1
    expect "and has run its migration" $((runs + 1)) migrations
    export TAG=3.12
}

check_encryption() {
    local capture
    tcpdump -i port2 -Z root --immediate-mode --packet-buffered -w "$dir/link.pcap" 2>"$dir/tcpdump.out" &
    capture=$!
    wait_for 30 "tcpdump listens" grep listening "$dir/tcpdump.out"
    # The request stays on machine 2, so only the connection to the database crosses the link.
    get 2 /orders --data confidential-item | grep -q '^Order' || fail "the order was not placed"
    # The published port is not encrypted. This request comes last, so the capture is complete when it has it.
    curl -sS -o /dev/null 198.51.100.2:8000/readable-path
    wait_for 30 "the capture has the plain request" grep -a readable-path "$dir/link.pcap"
    kill "$capture"
    wait "$capture"
    expect "the link shows neither the order, nor the statement, nor the password" 0 \
        matching -ac -e confidential-item -e 'INSERT INTO' -e only-for-this-example "$dir/link.pcap"
}

proxy_of() { on "$1" pgrep --newest --full 'platformd proxy'; }
has_new_proxy() { [ "$(proxy_of "$1")" != "$2" ]; }
check_lasting_connection() {
    local session number proxy
    mkfifo "$dir/statements"
    on 2 docker exec -i "$(container 2 /shop/client)" psql -h db -tA <"$dir/statements" >"$dir/session.log" 2>&1 &
    session=$!
    exec 3>"$dir/statements"
    ask() {
        echo "SELECT '$1', pg_backend_pid();" >&3
        wait_for 60 "the session answers $1" grep "^$1|" "$dir/session.log"
    }
    ask "at first"
    for number in 1 2; do on "$number" systemctl restart platformd-agent.service 3>&-; done
    wait_for 60 "the agents are back" platformd exec shop/db id
    wait_for 60 "the agents are back" platformd exec shop/web id
    ask "after restarts of the agents"
    cp "$binary" "$binary.new"
    mv "$binary.new" "$binary"
    for number in 1 2; do
        proxy=$(proxy_of "$number")
        on "$number" systemctl restart platformd-agent.service 3>&-
        wait_for 60 "machine $number has a new proxy" has_new_proxy "$number" "$proxy"
        wait_for 60 "the new proxy serves" get "$number" /orders --fail
        ask "with a new proxy on machine $number"
    done
    exec 3>&-
    wait "$session" || fail "psql has failed"
    expect "one connection to the database has outlived the agents and proxies" 1 count_lines sort -u -t '|' -k 2,2 "$dir/session.log"
}

reaches() { # reaches MACHINE PROJECT HOST: whether PostgreSQL answers there
    local status=0
    on "$1" docker exec "$(container "$1" "/$2/client")" pg_isready --quiet --host "$3" --timeout 5 || status=$?
    case $status in 0) echo yes ;; 2) echo no ;; *) echo "error-$status" ;; esac
}
reach_of() { reaches 1 "$1" "$2" && reaches 2 "$1" "$2" && reaches 1 "$1" "$3"; } # reach_of PROJECT BY_NAME DIRECT
check_second_copy() {
    local token orders by_name direct
    token=$(platformd token create staging-ci --role deployer --scope /staging 2>/dev/null)
    orders=$(get 1 /orders)
    PLATFORMD_TOKEN=$token WEB_PORT=18000 deploy --name staging
    port=18000 expect "the second copy has its own database and cache" "$expected_answers" answers 2 1
    expect "the first has kept its orders" "$orders" get 1 /orders
    by_name=$(on 2 docker exec "$(container 2 /shop/web)" python -c 'import socket; print(socket.gethostbyname("db"))')
    direct=$(on 1 docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$(container 1 /shop/db)")
    expect "the first copy reaches its database at these addresses" $'yes\nyes\nyes' reach_of shop "$by_name" "$direct"
    expect "the second copy does not" $'no\nno\nno' reach_of staging "$by_name" "$direct"
    ! PLATFORMD_TOKEN=$token platformd delete --yes /shop >/dev/null 2>&1 || fail "the token of /staging has deleted /shop"
    PLATFORMD_TOKEN=$token quietly platformd delete --yes /staging
}

has_no_containers() { [ -z "$(containers)" ]; }
# The table of commands in the guide.
check_commands() {
    local orders runs before after number
    orders=$(get 1 /orders) runs=$(migrations)
    expect "exec reaches the database" "$runs" platformd exec shop/db psql -U shop -tAc 'SELECT count(*) FROM migrations'
    platformd logs shop/web >"$dir/web.out" 2>&1
    grep -q 'GET /orders' "$dir/web.out" || fail "the output of web lacks a request: $(cat "$dir/web.out")"
    quietly platformd scale shop/web 3
    quietly platformd stop --yes shop
    wait_for 60 "all containers have ended" has_no_containers
    quietly platformd start shop
    expect "stop and start keep the rows" "$orders" get 1 /orders
    expect "and the number of instances" 3 count_lines container 2 /shop/web
    before=$(containers)
    quietly platformd restart shop
    after=$(containers)
    expect "restart replaces every container" "" comm -12 <(echo "$before") <(echo "$after")
    expect "and keeps the rows" "$orders" get 1 /orders
    expect "none of these commands has run the migration" "$runs" migrations
    quietly platformd deploy --prune compose.yaml two-hosts.yaml
    for number in 1 2; do expect "--prune removes a service from machine $number" "" container "$number" /shop/client; done
}

check_delete() {
    local orders
    orders=$(get 1 /orders)
    quietly platformd delete --yes /shop
    wait_for 60 "all containers have ended" has_no_containers
    deploy
    expect "the rows survive delete and deploy" "$orders" get 1 /orders
}

guide() {
    copy_example "$dir/guide/examples/compose"
    on 1 env --chdir "$dir/guide" /usr/bin/python3 "$repository/tests/peers/full/shop/tour.py" "$repository/docs/guides/compose.md" ||
        fail "the guide differs"
    echo "ok: the guide"
}

cluster() {
    check_first_deployment
    check_same_file
    check_upgrade_of_web
    check_failing_migration
    check_upgrade_of_database
    check_encryption
    check_lasting_connection
    check_second_copy
    check_commands
    check_delete
}

# The test replaces this file, as an upgrade of the package does.
mkdir "$dir/package"
cp "$binary" "$dir/package/platformd"
binary=$dir/package/platformd
start_hosts 2
copy_example "$dir/shop"
cp "$fixtures/client.yaml" "$dir/shop"
cd "$dir/shop"
check_compose 1
start_cluster
for part in $PARTS; do
    case $part in
    guide | cluster) "$part" ;;
    *) fail "unknown part '$part'; expected guide or cluster" ;;
    esac
done
echo "all checks passed"
