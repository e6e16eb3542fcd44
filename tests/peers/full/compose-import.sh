#!/bin/bash
# examples/compose gets rows under Compose, and moves to a cluster with the commands of docs/guides/compose.md. No visitor sees
# an empty database.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/compose/shop.bash
source tests/peers/compose/shop.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/full/compose-import.sh

recipe=$(sed -n '/^## Bring the data along/,/^```$/p' docs/guides/compose.md | sed '1,/^```sh$/d;$d')
[ -n "$recipe" ] || fail "the guide has no recipe"
# Each run of initdb draws a new one.
identity='SELECT system_identifier FROM pg_control_system()'
query() { platformd exec shop/db -- psql -U shop -tAc "$1" </dev/null; }

# Prints each successful answer of the cluster as one line, also an empty one.
watch_orders() {
    local answer
    while sleep 0.05; do
        if answer=$(curl -fs --max-time 60 198.51.100.1:8000/orders); then echo "${answer//$'\n'/,}"; fi
    done
}

# Machine 3 runs Compose, and does not belong to the cluster.
start_hosts 3
mkdir -p "$DOCKER_CONFIG/cli-plugins"
ln -s "$(command -v docker-compose)" "$DOCKER_CONFIG/cli-plugins"
copy_example "$dir/shop"
cd "$dir/shop"
quietly here_on 3 docker compose up --wait
expect "the shop takes orders under Compose" "$expected_answers" answers 3 3
orders=$(get 3 /orders)
database=$(here_on 3 docker compose exec -T db psql -U shop -tAc "$identity" </dev/null)
start_cluster

import_misspelled() {
    on 3 docker run --rm -v shop_bd:/volume:ro busybox tar -C /volume -cz . | platformd volumes import - --app shop --directory db-data
}
expect_failure "a misspelled volume is not imported" "*the archive is empty*" import_misspelled

watch_orders >"$dir/seen" &
pids+=($!)
started=$SECONDS
here_on 3 bash -euxo pipefail -c "$recipe" </dev/null || fail "the recipe has failed"
wait_for 60 "the cluster serves" test -s "$dir/seen"
echo "the move took $((SECONDS - started)) s"
expect "the database is the one that Compose created" "$database" query "$identity"
expect "the migration has run on it once more" 2 query 'SELECT count(*) FROM migrations'
expect "Redis has its count" "Visit 3 to the shop, on Python 3.12" get 2 /

quietly platformd delete --yes shop
sed -i 's/- db-data:/- rows:/; s/^  db-data:$/  rows: {external: true, name: shop_db-data}/' compose.yaml
quietly platformd deploy compose.yaml
expect "another key with the same name finds it right after delete" "$database" query "$identity"
expect "all $(wc -l <"$dir/seen") answers of the cluster had all rows" "${orders//$'\n'/,}" sort -u "$dir/seen"
expect "the shop takes new orders" "Order 3: kettle" get 1 /orders --data kettle
echo "all checks passed"
