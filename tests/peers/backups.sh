#!/bin/bash
# Backups, restores and moves of the volume of a process, with Debian's restic and with rclone as S3 and as a REST server.
# full/backups.sh has containers, PostgreSQL and more faults. Exits with 77 without Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
# Volumes need a disk: on tmpfs, writes through mmap do not move the times of a file.
export TMPDIR=/var/tmp
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
binary=$(binary_under_test)
{ install_from_debian "has_programs restic jq curl /usr/bin/python3" restic jq curl python3 && install_from_conda_forge rclone=1; } ||
    not_run "cannot install restic and rclone"

platformd() { "$binary" "$@"; }
succeeds() { platformd "$@" >"$dir/out" 2>&1 || fail "'$*' failed: $(cat "$dir/out")"; cat "$dir/out" >>"$dir/printed"; }
refuses() { # refuses TEXT ARGUMENT...
    ! platformd "${@:2}" >"$dir/out" 2>&1 || fail "'${*:2}' has succeeded"
    grep -q "$1" "$dir/out" || fail "'${*:2}' does not say '$1': $(cat "$dir/out")"
    cat "$dir/out" >>"$dir/printed"
    echo "ok: $(grep ^error "$dir/out")"
}

store_address=127.0.0.1:$(free_port)
url=s3:http://$store_address/backups
start_named_agent() { # start_named_agent NAME: it finds restic only in $dir/path-NAME
    PATH=$dir/path-$1 start_agent "$1" --hostname "$1" --resources "cpus:2;mem:1024;disk:1000;$task_ports"
}
kill_agent() { kill -9 "${pid_of[$1]}" && { wait "${pid_of[$1]}" || true; } 2>/dev/null; }
data() { echo "$dir/$(volume counter .hostname)/volumes/$(volume counter .id)/data"; }
writer() { cat "$dir/writer.pid"; }
is_running() { grep -q '^State:.[RSD]' "/proc/$(writer)/status"; }
counters() { od -An -v -tu8 "$1/a" "$1/b" | xargs; }
deploy() { # deploy BACKUP_OPTIONS
    jq -n --arg cmd "exec /usr/bin/python3 $dir/counter.py $dir/writer.pid" --argjson backup "$1" '{id: "/counter", $cmd, $backup, cpus: 0.5, mem: 64,
        portDefinitions: [], container: {type: "MESOS", volumes: [{containerPath: "data", mode: "RW", persistent: {size: 10}},
            {containerPath: "uploads", mode: "RW", persistent: {size: 1}}]},
        healthChecks: [{protocol: "COMMAND", command: {value: "! grep -q ^State:.T /proc/$(cat data/pid)/status"}, intervalSeconds: 1,
            delaySeconds: 0, gracePeriodSeconds: 0, maxConsecutiveFailures: 1}]}' >"$dir/counter.json"
    succeeds deploy "$dir/counter.json"
}
trap 'kill -9 "$(writer 2>/dev/null)" 2>/dev/null || true; stop' EXIT

# It writes through mmap, which moves the times of a file only now and then.
cat >"$dir/counter.py" <<'PYTHON'
import itertools, mmap, os, sys, time
for name in ["data/pid", sys.argv[1]]:
    open(name, "w").write(str(os.getpid()))
files = [os.open(f"data/{name}", os.O_RDWR | os.O_CREAT) for name in "ab"]
maps = [os.ftruncate(file, 8) or mmap.mmap(file, 8) for file in files]
for count in itertools.count(int.from_bytes(maps[0][:], "little") + 1):
    for counter in maps:
        counter[:] = count.to_bytes(8, "little")
        time.sleep(0.02)
PYTHON
wrap_restic
for name in h1 h2; do mkdir "$dir/path-$name" && ln -s "$(type -P rm)" "$(type -P sleep)" "$dir/path-$name"; done
ln -s "$dir/bin/restic" "$dir/path-h1"
write_credentials "$dir/s3.env"
write_credentials "$dir/wrong.env" not-the-key
start_store
start_master
start_named_agent h1
deploy '{}'
start_named_agent h2
wait_for_agents 2

refuses "Backups of volumes are off" volumes backup
refuses "h2 has no restic" volumes backup-to "$url" --env-file "$dir/s3.env"
ln -s "$dir/bin/restic" "$dir/path-h2"
refuses "signature" volumes backup-to "$url" --env-file "$dir/wrong.env"
refuses "connection refused" volumes backup-to "s3:http://127.0.0.1:$(free_port)/backups" --env-file "$dir/s3.env"
refuses "cannot write to $dir/missing" volumes backup-to "$dir/missing"
expect "backups stay off" "backups of volumes are off" platformd volumes backup-to
expect "nothing was stored" "" ls "$dir/s3/backups"
(umask 077 && platformd volumes backup-to "$url" --env-file "$dir/s3.env" --schedule "$rare_schedule" >"$dir/backups.password" 2>>"$dir/printed")
expect "the password is printed only once" "" platformd volumes backup-to --keep 3d

first_writer=$(writer)
hold_copy_at paused-copy "$(data)"
succeeds volumes backup counter --detach
wait_until_held
! is_running || fail "the task runs during the last pass"
at_pause=$(counters "$(data)")
# Long enough for the health check to fail.
sleep 2.5
hold_at upload
release_copy
wait_until_held
is_running || fail "the task is paused during the upload"
kill -CONT "$(cat "$dir/held")"
wait_for_backup counter
backup=$(backup_ids counter)
expect "the backup is listed" "$backup null" volume counter '"\(.backup.latest.id) \(.backup.failure)"'
expect "the checks have not ended the task" "$first_writer" writer
plain_restic app-counter restore --no-lock "$backup" --target "$dir/plain" >/dev/null
expect "restic alone restores the files as they were in the pause" "$at_pause" counters "$dir/plain/data"
expect "the metric has the volume" 1 count_matching '^platformd_volume_backup_age_seconds{app="/counter"' curl -fsS "$PLATFORMD_URL/metrics"

hold_copy_at paused-copy "$(data)"
succeeds volumes backup counter --detach
wait_until_held
kill_agent h1
wait_for 10 "the task runs without its agent" is_running
release_copy
start_named_agent h1
wait_for 30 "the copy is deleted" has_no_copy "$dir/h1"
wait_for_backup counter
has_problem volume_backup_failing >/dev/null || fail "status does not list the failed backup"
deploy '{"pauseSeconds": 2}'
hold_copy_at paused-copy "$(data)"
succeeds volumes backup counter --detach
wait_until_held
wait_for 20 "the task runs at the limit" is_running
release_copy
wait_for_backup counter
refuses "longer than the pause of 2 s" backup status
has_no_copy "$dir/h1" || fail "the copy is left"
deploy '{"before": "exit 3"}'
refuses "backup.before of /counter has failed: exit code 3" volumes backup counter
expect "no failed backup is listed" "$backup" backup_ids counter
expect "the options have restarted nothing" "$first_writer" writer

deploy '{"before": "echo dumped >data/dump", "pauseSeconds": 0}'
succeeds volumes backup
expect "only the complete snapshots are left" 2 eval 'plain_restic app-counter snapshots --no-lock --json | jq length'
dumped=$(backup_ids counter | tail -n 1) replaced=$(volume counter .id)
refuses "has no backup '00000000'" volumes restore --backup 00000000 --app counter --replace "$replaced"
refuses "made without a pause" volumes restore --backup "$dumped" --app counter --replace "$replaced"
succeeds volumes restore --backup "$dumped" --allow-unpaused --app counter --agent h2 --replace "$replaced"
grep -q "made without a pause" "$dir/out" || fail "restore does not mark the backup"
expect "the backup is restored on another agent" h2 volume counter .hostname
expect "with its files" dumped cat "$(data)/dump"
expect "the replaced volume stays" dumped cat "$dir/h1/volumes/$replaced/data/dump"

echo wrong >"$(data)/dump"
echo today >"$(data)/../uploads/photo"
refuses "has no backup. Choose one of another volume with --backup, such as $dumped" volumes recover counter
refuses "made without a pause" volumes recover counter --backup latest --yes
refuses "is available, and would be set back" volumes recover counter --backup latest --allow-unpaused
succeeds volumes recover counter --backup latest --only data --yes --allow-unpaused
expect "--only keeps the other directory" $'dumped\ntoday' cat "$(data)"/{dump,../uploads/photo}
vanished=$(dirname "$(data)")
mv "$vanished" "$dir/vanished"
kill -9 "$(writer)" 2>/dev/null || true
wait_for 60 "status lists the volume" has_problem volume_unavailable
wait_for 60 "the task has ended" has_volume counter .status stopped
[ ! -e "$vanished" ] || fail "the app has started empty"
succeeds volumes recover counter --allow-unpaused
expect "it shows the backup that it came from" "$dumped true" volume counter '.backup.latest | "\(.id) \(.isUnpaused)"'
expect "the vanished volume is recovered" dumped cat "$(data)/dump"
expect_match "a repeat changes nothing" "*already recovered*" platformd volumes recover counter

ln "$(data)/dump" "$(data)/link"
/usr/bin/python3 -c 'import os, sys; os.setxattr(sys.argv[1], "user.note", b"two\nlines")' "$(data)/dump"
succeeds volumes move counter --to h1
expect "the volume has moved" h1 volume counter .hostname
expect "a move keeps hard links" 2 stat -c %h "$(data)/link"
expect "and extended attributes" "b'two\\nlines'" \
    /usr/bin/python3 -c 'import os, sys; print(os.getxattr(sys.argv[1], "user.note"))' "$(data)/link"
succeeds agents drain h1 --move-volumes --wait
expect "a drain has moved the volume when it ends" h2 volume counter .hostname
expect "with its files" dumped cat "$(data)/dump"
tar -C "$dir/plain/data" -czf "$dir/files.tar.gz" .
succeeds volumes import "$dir/files.tar.gz" --app future --directory files
expect_match "status does not advise purging an import" "*volume of /future, which uses it once you deploy it*" platformd status
succeeds volumes purge --yes "$(platformd volumes list future -o json | jq -r '.volumes[].id')"
stopped=$(writer)
kill -STOP "$stopped"
wait_for 60 "the check ends a task that stops outside of a backup" test ! -e "/proc/$stopped"

rest=127.0.0.1:$(free_port)
mkdir "$dir/rest" "$dir/mounted"
rclone serve restic "$dir/rest" --config /dev/null --addr "$rest" --user ann --pass rest-secret >"$dir/rest.out" 2>&1 &
pids+=($!)
wait_for 60 "the REST server answers" curl "$rest"
refuses 401 volumes backup-to "rest:http://ann:not-the-key@$rest"
succeeds volumes backup-to "rest:http://ann:rest-secret@$rest"
wait_for 120 "the state is on the REST server" sh -c "'$binary' volumes backup-to | grep 'state of the cluster: .* ago$'"
succeeds volumes backup-to "$dir/mounted"
mv "$dir/mounted" "$dir/unmounted" && mkdir "$dir/mounted"
refuses "mount it" volumes backup
succeeds volumes backup-to --off

expect "no log, argument or output has a secret" "" \
    matching -l -e the-secret-key -e not-the-key -e rest-secret -e "$(cat "$dir/backups.password")" "$dir"/*.log "$dir/printed" "$dir/restic-arguments"
succeeds delete --yes counter
echo "all checks passed"
