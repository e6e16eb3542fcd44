#!/bin/bash
# The pause of a backup with several binaries in turns: for a busy PostgreSQL, and for many small files of which one changes.
# The volume is on a loop device. The first backup fills the store at full speed, and is not measured. Needs root.
#
# Usage: benches/backup-pause.sh BINARY...
#   SYSTEMS     the default is "ext4 xfs"
#   LOADS       the default is "postgres files"
#   SCALE       of pgbench; the default of 130 gives a database of 2 GB
#   RATE        transactions per second; the default is 100
#   UPLOAD_KIB  per second, as restic limits it; the default of 2441 is 20 Mbit/s
#   ROUNDS      measured backups; the default is 1
set -euo pipefail
cd "$(dirname "$0")/.."
export TMPDIR=/var/tmp
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
if [ "${1:?name a binary}" != inside ]; then
    install_from_debian "has_programs restic jq mkfs.xfs pgbench" restic jq xfsprogs postgresql || not_run "cannot install its programs"
    for load in ${LOADS:-postgres files}; do
        for system in ${SYSTEMS:-ext4 xfs}; do
            for binary in "$@"; do run_isolated benches/backup-pause.sh inside "$load" "$system"; done
        done
    done
    exit
fi

platformd() { "$binary" "$@"; }
peak_memory() { awk '/^VmHWM/ { print int($2 / 1024) }' "/proc/${pid_of[agent]}/status"; }
trap 'umount --lazy "$dir/agent"; stop' EXIT
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
PGPORT=$(free_port)
export PGPORT PGHOST=127.0.0.1 PGUSER=postgres
chmod 711 "$dir"
mkdir "$dir/bin" "$dir/store"
echo 0 >"$dir/limit"
cat >"$dir/bin/restic" <<SCRIPT
#!/bin/bash
exec $(command -v restic) --limit-upload "\$(<$dir/limit)" "\$@"
SCRIPT
chmod +x "$dir/bin/restic"
mount_disk "$3" 12G "$dir/agent"
start_master
PATH=$dir/bin:$PATH start_agent --resources "cpus:2;mem:8192;disk:8000;$task_ports"
wait_for_agents 1
command='while sleep 0.1; do date >>data/log; done'
[ "$2" = files ] || command="$postgres/initdb data/db && exec $postgres/postgres -D data/db -p $PGPORT -k '' -c checkpoint_timeout=30s -c max_wal_size=256MB"
jq -n --arg cmd "$command" '{id: "/app", $cmd, user: "postgres", cpus: 2, mem: 8000, portDefinitions: [], backup: {pauseSeconds: 600},
    container: {type: "MESOS", volumes: [{containerPath: "data", mode: "RW", persistent: {size: 8000}}]}}' >"$dir/app.json"
platformd deploy "$dir/app.json" >/dev/null
if [ "$2" = files ]; then
    data=$dir/agent/volumes/$(volume app .id)/data
    for number in $(seq 1000); do mkdir "$data/$number" && head -c 100k /dev/urandom | split --bytes 1k - "$data/$number/"; done
else
    wait_for 120 "the database answers" psql -c SELECT
    pgbench --initialize --init-steps dtgvp --scale "${SCALE:-130}" >"$dir/pgbench.log" 2>&1 || fail "cannot fill the database"
    psql -qc CHECKPOINT
fi
memory_before=$(peak_memory)
platformd volumes backup-to "$dir/store" --schedule "$rare_schedule" >/dev/null 2>&1
platformd volumes backup app >/dev/null
echo "${UPLOAD_KIB:-2441}" >"$dir/limit"
if [ "$2" = postgres ]; then
    pgbench --no-vacuum --client 2 --rate "${RATE:-100}" --latency-limit 1000 --time 100000 >>"$dir/pgbench.log" 2>&1 &
    pids+=($!)
    # Until a checkpoint writes all the time.
    sleep 35
fi
for _ in $(seq "${ROUNDS:-1}"); do
    started_at=$SECONDS
    platformd volumes backup app >/dev/null
    echo "$2 on $3, $(basename "$binary"): $(volume app '.backup | "\(.latest.bytes / 1e6 | floor) MB, paused for \(.pauseMillis) ms"')" \
        "of $((SECONDS - started_at)) s; peak memory of the agent $memory_before -> $(peak_memory) MiB; load $(cut -d ' ' -f 1 /proc/loadavg)"
done
