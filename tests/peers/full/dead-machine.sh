#!/bin/bash
# The machine of a busy PostgreSQL is lost after a release with a migration. The command that `status` prints brings the shop back, and
# the machine returns. Then the shop goes back to a backup on a live machine, fills a staging project, and is recovered after an
# empty start. Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
# shellcheck source=tests/peers/compose/bank.bash
source tests/peers/compose/bank.bash
if [ "${1:-}" != inside ]; then
    install_backup_programs
    install_and_isolate tests/peers/full/dead-machine.sh
fi

is_whole() { has_count 3 agents '"status": "ready"' && has_count 3 members '"isReachable": true'; }
machine_of() { volume "$1" '.hostname[-1:]'; }
files_of() { echo "$dir/machine-$(machine_of "$1")/lib/platformd/agent/volumes/$(volume "$1" .id)"; }
deploy() { (cd "$dir/shop" && quietly platformd deploy "$@"); }
orders() { curl --fail --silent --max-time 60 "$PGHOST:8000/orders"; }
order() { quietly curl --fail --max-time 60 "$PGHOST:8000/orders" --data "$1"; }
status_says() { local text && text=$(platformd status) && grep -e "$1" <<<"$text"; }
has_no_database() { local found && found=$(container "$1" /shop/db) && [ -z "$found" ]; }
# Unlike after a power cut, the old database still runs when the machine returns. That is the harder case.
switch_off() {
    ip link set "port$1" down
    on "$1" kill -STOP -- -1
    export PGHOST=198.51.100.$(($1 % 3 + 1))
}
switch_on() { on "$1" kill -CONT -- -1 && ip link set "port$1" up; }
follow_status() {
    local advice
    advice=$(status_says "'platformd volumes recover")
    echo "$advice"
    advice=${advice#*\'platformd volumes recover }
    platformd volumes recover "${advice%%\'*}" </dev/null
}

start_hosts 3
quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init
for number in 2 3; do quietly on "$number" platformd join "$(platformd token create --join master 2>/dev/null)" --master; done
wait_for 60 "three machines have joined" is_whole
quietly platformd login "$(echo https://198.51.100.{1,2,3}:8443 | tr ' ' ,)" --ca-file "$dir/machine-1/lib/platformd/master/ca.pem" \
    < <(on 1 cat /etc/platformd/credentials)
cp -r examples/compose "$dir/shop"
echo 'services: {db: {ports: ["5432:5432"]}}' >"$dir/shop/port.yaml"
deploy compose.yaml port.yaml
dead=$(machine_of shop) old_files=$(files_of shop)
export PGHOST=198.51.100.$((dead % 3 + 1))
order teapot
start_load 2 30
start_backups
cp "$dir/confirmed" "$dir/expected"
platformd volumes backup
backup=$(backup_ids shop)
echo 'CREATE TABLE IF NOT EXISTS coupons (code text);' >>"$dir/shop/schema.sql"
deploy compose.yaml port.yaml
quietly psql -c "INSERT INTO coupons VALUES ('after the backup')"

switch_off "$dead"
lost_at=$SECONDS
touch "$dir/load-ends"
wait_for 120 "status names the volume" has_problem volume_unavailable
expect_match "explain names the way back" "*platformd volumes recover /shop*$backup*" platformd explain /shop/db
expect_failure "so does the removal, before --force" "*volumes recover /shop*--force*" platformd agents remove "m$dead"
asked_at=$SECONDS
follow_status
expect "the site is back" "1 teapot" orders
echo "the site was down for $((SECONDS - lost_at)) s, of which the command took $((SECONDS - asked_at)) s"
expect "the migration has run on the backup" 0 psql -tAc 'SELECT count(*) FROM coupons'
check_database "the recovered shop" "$dir/expected"
order kettle
expect_match "a repeat changes nothing" "*already recovered*" platformd volumes recover shop --yes

switch_on "$dead"
wait_for 120 "the machine is back" is_whole
quietly psql --host "198.51.100.$dead" -c "INSERT INTO coupons VALUES ('through the old machine')"
expect "its port leads to the new database" "through the old machine" psql -tAc 'SELECT * FROM coupons'
wait_for 30 "the old database has stopped" has_no_database "$dead"
wait_for 60 "status offers its volume" status_says "198.51.100.$dead.*is back with the replaced volume"
expect_match "its files stay" "*PG_VERSION*" ls "$old_files/db-data"
quietly platformd volumes purge "$(basename "$old_files")" --yes

echo kept >"$(files_of shop)/cache-data/upload"
database=$(container "$(machine_of shop)" /shop/db)
expect_failure "a wrong backup is named" "*has no backup '00000000'*" platformd volumes recover shop --backup 00000000 --yes
expect_failure "and a wrong directory" "*no directory 'db'*db-data*" platformd volumes recover shop --only db --yes
expect "neither has stopped the database" "$database" container "$(machine_of shop)" /shop/db
platformd volumes recover shop --only db-data --yes
expect "only the database went back" "1 teapot kept" echo "$(orders)" "$(cat "$(files_of shop)/cache-data/upload")"

platformd volumes recover staging --from shop --yes
WEB_PORT=8001 deploy compose.yaml --name staging
expect "staging starts with the data" "1 teapot" curl --fail --silent "$PGHOST:8001/orders"
quietly platformd delete staging --purge --yes

order spoon
quietly platformd volumes backup shop
dead=$(machine_of shop)
switch_off "$dead"
wait_for 120 "status names the volume" has_problem volume_unavailable
expect_failure "on a terminal, the removal asks" "*give up its tasks and volumes*nothing was changed*" \
    script --quiet --return --command "platformd agents remove --force m$dead" /dev/null <<<n
quietly platformd agents remove --force "m$dead" </dev/null
status_says "waits for its data"
follow_status
expect_match "the backup of the lost volume is restored" "*teapot*spoon*" orders
! has_problem volume_lost >/dev/null || fail "status still lists the loss"
switch_on "$dead"
wait_for 120 "the removed machine has stopped its database" has_no_database "$dead"
wait_for 60 "status names it" status_says "198.51.100.$dead.*removed"
quietly platformd volumes recover shop --backup latest --yes
expect_match "a purge names the replaced volumes that stay" "*earlier data stays in*" platformd delete shop --purge --yes --detach
echo "all checks passed"
