#!/bin/bash
# The pause of a backup, and the time of a restore and of a move, for PostgreSQL under pgbench. The machines are network
# namespaces, and rclone serves S3 from the same disk.
#
# Usage: PLATFORMD_TEST_BINARY=FILE benches/volumes.sh
#   SCALE   of pgbench; the default of 130 gives a database of 2 GB
#   RATE    transactions per second; the default is 100
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
# shellcheck source=tests/peers/compose/bank.bash
source tests/peers/compose/bank.bash
[ "${1:-}" = inside ] || { install_backup_programs && install_and_isolate benches/volumes.sh; }

timed() {
    local started_at=$SECONDS
    "$@"
    echo "== '$*' took $((SECONDS - started_at)) s, at a load of $(cut -d ' ' -f 1 /proc/loadavg)"
}

start_hosts 2
start_cluster
sed 's/pauseSeconds: 45/pauseSeconds: 600/' tests/peers/compose/bank.yaml >"$dir/bank.yaml"
WAL_SIZE=256MB quietly platformd deploy "$dir/bank.yaml"
start_load "${SCALE:-130}" "${RATE:-100}"
psql -tAc "SELECT 'the database has ' || pg_size_pretty(pg_database_size('shop'))"
start_backups
timed platformd volumes backup bank
timed platformd volumes backup bank
timed platformd volumes move bank --to "m$((3 - $(volume bank '.hostname[-1:]')))"
stop_load
check_database "after the move" "$dir/confirmed"
quietly platformd stop --yes bank
timed platformd volumes restore --backup "$(backup_ids bank | tail -n 1)" --app bank --replace "$(volume bank .id)"
