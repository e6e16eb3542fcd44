#!/bin/bash
# What backups do about busy files, full disks, a damaged store, old backups and other clusters. It runs with Debian's restic on
# ext4, and with the newest restic on XFS.
#
# Usage: backup-store.sh [ext4] [xfs]
set -euo pipefail
cd "$(dirname "$0")/../../.."
export TMPDIR=/var/tmp
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
binary=$(binary_under_test)
if [ "${1:-}" != inside ]; then
    [[ $UID = 0 && -e /dev/loop-control ]] || not_run "needs root and loop devices"
    { install_from_debian "has_programs restic jq sqlite3 mkfs.xfs faketime openssl" restic jq sqlite3 xfsprogs faketime openssl &&
        install_from_conda_forge rclone=1; } || not_run "cannot install restic and rclone"
    [ $# != 0 ] || set -- ext4 xfs
    for kind in "$@"; do
        [ "$kind" = ext4 ] || install_from_conda_forge restic || not_run "cannot install the newest restic"
        run_isolated tests/peers/full/backup-store.sh inside "$kind"
    done
    exit
fi

platformd() { "$binary" "$@"; }
data() { echo "$dir/agent/volumes/$(volume "$1" .id)/data"; }
in_store() { "$real_restic" --no-cache --quiet --repo "$dir/store/app-$1" --password-file "$dir/password" "${@:2}"; } # in_store APP ARGUMENT...
use_store() { platformd volumes backup-to "$dir/store" --password-file "$dir/password" --schedule "$rare_schedule" "$@"; }
deploy() { # deploy APP COMMAND
    jq -n --arg id "$1" --arg cmd "$2" '{$id, $cmd, cpus: 0.5, mem: 256, portDefinitions: [],
        container: {type: "MESOS", volumes: [{containerPath: "data", mode: "RW", persistent: {size: 100}}]}}' >"$dir/app.json"
    platformd deploy "$dir/app.json" >/dev/null
}
start_named_agent() { start_agent "$1" --resources "cpus:2;mem:1024;disk:1000;$task_ports" && wait_for_agents 1; }
busy_files=$PWD/tests/peers/full/busy_files.py
fill_disk() { fallocate --length $(($(df --output=avail -B1 "$dir/agent" | tail -n 1) - (900 << 20))) "$dir/agent/filler"; }
newest_pack() { find "$dir/store/app-files/data" -type f -size +1M -printf '%T@ %p\n' | sort -n | tail -n 1 | cut -d ' ' -f 2; }
write_file() { head -c 3000000 /dev/urandom >"$(data files)/file"; }
count_backups() { platformd volumes backups "$1" -o json | jq "[.backups[] | select($2)] | length"; } # count_backups APP FILTER
back_up_days_ago() { date -d "$2 days ago" '+%F %T' >"$dir/time" && platformd volumes backup "$1" >/dev/null && rm "$dir/time"; }
continue_restic() { kill -CONT "$(cat "$dir/held")"; }

# The backup is held in its pause, and COMMAND lets it go on.
check_busy_backup() { # check_busy_backup WHAT COMMAND
    local at_pause
    wait_until_held
    at_pause=$(/usr/bin/python3 "$busy_files" "$(data busy)")
    "$2"
    wait_for_backup busy
    expect "$1: the backup is complete" null volume busy .backup.failure
    in_store busy restore "$(volume busy .backup.latest.id)" --target "$dir/plain" >/dev/null
    expect "  it equals the files in the pause" "$at_pause" /usr/bin/python3 "$busy_files" "$dir/plain/data"
    expect "  SQLite is intact" $'ok\n0' sqlite3 "$dir/plain/data/bank.db" 'PRAGMA integrity_check; SELECT sum(amount) FROM moves'
    has_no_copy "$dir/agent" || fail "the copy is left"
    rm -r "$dir/plain"
}

trap 'umount --lazy "$dir/agent" "$dir/store"; stop' EXIT
restic version
wrap_restic
PATH=$dir/bin:$PATH
mount_disk "$2" 3G "$dir/agent"
mkdir "$dir/store" && mount -t tmpfs -o size=100m tmpfs "$dir/store"
(umask 077 && echo only-for-this-test >"$dir/password" && echo another-password >"$dir/new-password")
start_master
start_named_agent agent
deploy busy "exec /usr/bin/python3 $busy_files"
expect_failure "without a store, nothing is backed up" "*never*backup-to URL*" platformd backup status
use_store --keep 2d
wait_for 30 "the app has written" test -e "$(data busy)/entry-6"
for round in 1 2; do
    hold_copy_at paused-copy "$(data busy)"
    platformd volumes backup busy --detach
    check_busy_backup "local copy $round" release_copy
    expect "  it has used the copy" null volume busy .backup.copyFailure
done
expect "only the first backup of the week is read back" 1 count_backups busy .isVerified
hold_at upload
platformd volumes backup busy --detach
wait_until_held
hold_at paused-pass
fill_disk
check_busy_backup "the disk fills during the upload" continue_restic
expect_match "a full disk is named" "*the pause included the upload*free on the agent's disk*" platformd volumes backup busy
rm "$dir/agent/filler"
platformd scale busy 0 --force --yes >/dev/null
platformd volumes recover busy --yes
[ "$(du -m "$(data busy)/mapped" | cut -f 1)" -lt 16 ] || fail "a sparse file has come back full"

deploy files "exec sleep 100000"
write_file
platformd volumes backup files
rm "$(newest_pack)"
expect_match "a lost pack is found" "*has failed a check*newest backup is intact;*" platformd volumes backup files
expect "and healed" "" in_store files check --read-data
has_problem volume_backup_damaged
rm "$(newest_pack)"
write_file
expect_match "backups that cannot heal are counted" "*marks 2 as damaged*" platformd volumes backup files
expect "and marked" 2 count_backups files .isDamaged
! platformd backup status || fail "damage counts as backed up"
platformd backup accept files
platformd volumes backup files
expect "accepted damage is deleted" 2 count_backups files true
in_store files forget "$(backup_ids files | sed -n 1p)"
expect_match "a vanished backup is found" "*has lost 1 of the backups*" platformd volumes backup files
platformd backup accept files
expect_failure "it is accepted once" "*nothing to accept*" platformd backup accept files

in_store files dump latest /data/file | { head -c 1 >"$dir/locked" && wait_for 120 "the tag is repeated" test -e "$dir/repeated" && cat >/dev/null; } &
wait_for 30 "a user has a lock" test -s "$dir/locked"
hold_at tag
platformd volumes backup files --detach
wait_until_held
first_attempt=$(cat "$dir/held")
hold_at tag
kill -CONT "$first_attempt"
wait_until_held
touch "$dir/repeated" && continue_restic
wait_for_backup files
expect "a backup outlasts a user's lock" null volume files .backup.failure

before=$(backup_ids files)
head -c 120000000 /dev/urandom >"$(data files)/large"
expect_failure "a full store fails the backup" "*no space left*" platformd volumes backup files
expect "it is not listed" "$before" backup_ids files
has_no_copy "$dir/agent" || fail "the copy is left"
rm "$(data files)/large" && mount -o remount,size=300m "$dir/store"

deploy old "exec sleep 100000"
head -c 3000000 /dev/urandom >"$(data old)/file"
back_up_days_ago old 40
large=$(backup_ids old)
echo little >"$(data old)/file"
for days in 35 30 25; do back_up_days_ago old "$days"; done
has_problem volume_shrunk
expect "a shrunk volume keeps the large backup, and two more" "1 2" echo "$(count_backups old ".id == \"$large\"")" "$(count_backups old .isShrunk)"
platformd backup accept old
back_up_days_ago old 20
expect "until that is accepted" 0 count_backups old ".id == \"$large\""

production=("$api_address" "$cluster_address")
unset api_address cluster_address
start_master staging
start_named_agent staging-agent
before=$(find "$dir/store" -printf '%p %T@\n')
use_store --read-only --keep 1d
expect_match "a new cluster finds all apps" "*/busy*/files*/old*of another cluster*" platformd volumes backups
deploy old "exec sleep 100000"
platformd volumes recover old --backup latest --yes
expect_failure "a reader makes no backup" "*only reads the store*" platformd volumes backup
expect "and has not touched the store" "$before" find "$dir/store" -printf '%p %T@\n'
expect_match "a writer hears of the other cluster" "*backups of another cluster*" use_store --read-only=false
platformd volumes backup
expect "it leaves the backups of that one" 2 count_backups old .isOfOtherCluster
use_store --adopt
platformd volumes backup
expect "until it adopts them" 0 count_backups old .isOfOtherCluster
expect_failure "a new password needs a new path" "*also pass a new URL*" platformd volumes backup-to --password-file "$dir/new-password"
rest=127.0.0.1:$(free_port)
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=store -addext subjectAltName=IP:127.0.0.1 -keyout "$dir/key.pem" -out "$dir/ca.pem" 2>/dev/null
rclone serve restic "$dir/rest" --config /dev/null --addr "$rest" --cert "$dir/ca.pem" --key "$dir/key.pem" >"$dir/rest.out" 2>&1 &
pids+=($!)
wait_for 60 "the REST server answers" curl --cacert "$dir/ca.pem" "https://$rest"
(umask 077 && echo "RESTIC_CACERT=$dir/ca.pem" >"$dir/rest.env")
expect_match "a store may have its own authority" "*backups go to*" \
    platformd volumes backup-to "rest:https://$rest" --env-file "$dir/rest.env" --password-file "$dir/new-password"

# A week later.
api_address=${production[0]} cluster_address=${production[1]}
prepare_cluster
write_file
expect_match "the first cluster notices what the adoption has deleted" "*has lost*of the cluster's state*" platformd volumes backup files
platformd backup accept
rotten=$(newest_pack)
printf rot | dd of="$rotten" bs=1 seek=1000 conv=notrunc status=none
kill "${pid_of[@]}" && wait "${pid_of[@]}"
LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)
export LD_PRELOAD FAKETIME=+8d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
start_master
start_named_agent agent
before=$(backup_ids files)
expect_failure "the verification finds changed bytes" "*cannot be read back*" platformd volumes backup files
expect "that backup is not listed" "$before" backup_ids files
rm "$rotten"
expect_match "its advice heals the store" "*newest backup is intact;*" platformd volumes backup files
platformd backup accept files
platformd volumes backup files
grep -q '^check .*--read-data-subset' "$dir/restic-arguments" || fail "no part of the data was checked"
[ "$(du -sm "$dir/store/app-files" | cut -f 1)" -lt 30 ] || fail "the space of the failed upload was not freed"
expect "the pruned repository is intact" "" in_store files check --read-data
platformd backup status
echo "all checks on $2 passed"
