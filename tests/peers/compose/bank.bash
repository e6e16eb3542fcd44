# A PostgreSQL at port 5432 of the cluster under pgbench, with backups to S3, after hosts.bash and backups.bash.
# shellcheck shell=bash disable=SC2034,SC2154
repository=$PWD store_address=198.51.100.254:9000
export PGHOST=198.51.100.2 PGUSER=shop PGPASSWORD=only-for-this-example PGCONNECT_TIMEOUT=60
PATH=$PATH:$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)

install_backup_programs() {
    { install_from_conda_forge restic=0.18 && install_from_conda_forge rclone=1; } ||
        not_run "cannot install restic and rclone from conda-forge"
}

start_backups() {
    start_store
    write_credentials "$dir/s3.env"
    (umask 077 && platformd volumes backup-to "s3:http://$store_address/backups" --env-file "$dir/s3.env" --schedule "$rare_schedule" >"$dir/backups.password")
}

# $dir/confirmed gets each number that the database has confirmed. Both clients connect again after an error.
start_load() { # start_load SCALE TRANSACTIONS_PER_SECOND
    wait_for 120 "the database answers" psql -c 'CREATE TABLE ledger (number int PRIMARY KEY)'
    quietly pgbench --initialize --init-steps dtGvp --scale "$1"
    while [ ! -e "$dir/load-ends" ]; do pgbench --no-vacuum --client 2 --rate "$2" --time 5 >>"$dir/pgbench.out" 2>&1 || sleep 0.5; done &
    load=($!)
    for ((number = 1; ; number++)); do
        [ ! -e "$dir/load-ends" ] || break
        if psql -c "INSERT INTO ledger VALUES ($number)" >/dev/null 2>&1; then echo "$number" >>"$dir/confirmed"; fi
        sleep 0.3
    done &
    load+=($!)
    pids+=("${load[@]}")
    wait_for 60 "pgbench has written" psql -c 'SELECT 1 / count(*) FROM pgbench_history'
    wait_for 60 "a row is confirmed" test -s "$dir/confirmed"
}
stop_load() { touch "$dir/load-ends" && wait "${load[@]}"; }

# The database must have the numbers in FILE, equal sums in all tables of pgbench, and intact tables and indexes.
check_database() { # check_database WHAT FILE
    local confirmed missing sums
    wait_for 180 "the database answers" psql -c SELECT
    confirmed=$(sort "$2")
    missing=$(comm -23 <(echo "$confirmed") <(psql -tAc 'SELECT number FROM ledger' | sort) | wc -l)
    sums=$(psql -tAc 'SELECT count(DISTINCT sum) FROM (SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers
        UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT coalesce(sum(delta), 0) FROM pgbench_history) AS sums')
    [ "$missing $sums" = "0 1" ] || fail "$1: $missing confirmed rows are missing, and the tables have $sums different sums"
    quietly pg_amcheck --install-missing --heapallindexed --schema public shop
    echo "ok: $1: all $(wc -l <<<"$confirmed") confirmed rows, equal sums, pg_amcheck clean"
}
