#!/bin/bash
# Backups and moves of PostgreSQL under pgbench, on machines with Docker engines of their own, and with rclone as S3.
# ../lost-cluster.sh restores a whole cluster.
#
# Usage: backups.sh [backups] [moves]
#   backups   the agent, the leader, restic and the store are each killed at each step of a backup
#   moves     both agents, the leader and the store are each killed at each step of a move; restic has no part in it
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
    [ $# != 0 ] || set -- backups moves
    for PART in "$@"; do (export PART && install_and_isolate tests/peers/full/backups.sh); done
    exit
fi

unit_pid() { cat "$dir/machine-$1/run/platformd-$2.service.pid"; }
kill_unit() { on "$1" kill -9 "$(unit_pid "$1" "$2")"; } # kill_unit MACHINE master|agent
start_unit() { on "$1" systemctl start "platformd-$2.service"; }
leader() { platformd members list -o json | jq -er '.members[] | select(.isLeader) | .cluster' | sed 's/.*\.\(.\):.*/\1/'; }
has_other_leader() { local now && now=$(leader) && [ "$now" != "$1" ]; }
replace_leader() {
    local old
    old=$(leader)
    kill_unit "$old" master
    wait_for 60 "another master leads" has_other_leader "$old"
    start_unit "$old" master
}
is_whole() { has_count 3 agents '"status": "ready"' && has_count 3 members '"isReachable": true'; }
machine_of_volume() { volume bank '.hostname[-1:]'; }
paused() { for number in 1 2 3; do on "$number" docker ps --quiet --filter status=paused; done | wc -l; }
has_none_paused() { [ "$(paused)" = 0 ]; }

start_bank() {
    local number
    start_hosts 3
    wrap_restic
    quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init
    for number in 2 3; do quietly on "$number" platformd join "$(platformd token create --join master 2>/dev/null)" --master; done
    wait_for 60 "three machines have joined" is_whole
    platformd login "$(echo https://198.51.100.{1,2,3}:8443 | tr ' ' ,)" --ca-file "$dir/machine-1/lib/platformd/master/ca.pem" \
        < <(on 1 cat /etc/platformd/credentials)
    quietly platformd deploy tests/peers/compose/bank.yaml
    start_load 2 30
    start_backups
}

# Restores a backup with restic alone, and starts a database on it.
check_backup() { # check_backup ID
    local copy=$dir/machine-3/lib/copy
    quietly plain_restic app-bank restore --no-lock "$1" --target "$copy"
    on 3 docker run --detach --name copy --network host --volume /var/lib/copy/db-data:/var/lib/postgresql/data postgres:17.5 postgres -p 6000 >/dev/null
    PGHOST=198.51.100.3 PGPORT=6000 check_database "  its backup $1" "$dir/expected"
    on 3 docker rm --force copy >/dev/null
    rm -r "$copy"
}

backup_with_fault() { # backup_with_fault STEP VICTIM
    local machine before new outcome expected=complete started_at agent_dir step=$1
    machine=$(machine_of_volume) before=$(backup_ids bank)
    cp "$dir/confirmed" "$dir/expected"
    agent_dir=$dir/machine-$machine/lib/platformd/agent
    case $1 in
    *-copy) hold_copy_at "$1" "$agent_dir/volumes/$(volume bank .id)/other" ;;
    upload) hold_at "$1" 3000000 ;;
    *) hold_at "$1" ;;
    esac
    # Gives the backup something to forget.
    [ "$1" != forget ] || quietly plain_restic app-bank backup --tag "volume=$(volume bank .id),job=old" "$dir/expected"
    quietly platformd volumes backup bank --detach
    wait_until_held
    started_at=$SECONDS
    [ "$(paused)" = "$([ "$1" = paused-copy ] && echo 2 || echo 0)" ] || fail "$(paused) tasks are paused at $1"
    release() { if [[ $step == *-copy ]]; then release_copy; else on "$machine" kill -CONT "$(cat "$dir/held")"; fi; }
    case $2 in
    agent)
        kill_unit "$machine" agent
        wait_for 10 "the tasks run without their agent" has_none_paused
        wait_for 10 "the agent has ended" on "$machine" test ! -e "/proc/$(unit_pid "$machine" agent)"
        [[ $1 == *-copy ]] || wait_for 10 "restic has ended with the agent" on "$machine" test ! -e "/proc/$(cat "$dir/held")/cwd"
        start_unit "$machine" agent
        expected=failed
        ;;
    leader) replace_leader && release ;;
    restic)
        on "$machine" kill -9 "$(cat "$dir/held")"
        [ "$1" = forget ] || expected=failed
        ;;
    store)
        kill_store && release
        # restic repeats its requests. The store returns only when that has ended the backup, or after some of them.
        case $1 in
        snapshots) wait_for_backup bank && expected=failed ;;
        paused-copy) wait_for 20 "the pause ends without the store" has_none_paused ;;
        *) sleep 3 ;;
        esac
        start_store
        ;;
    hanging-agent)
        on "$machine" kill -STOP "$(unit_pid "$machine" agent)"
        wait_for 50 "the tasks run at the limit" has_none_paused
        on "$machine" kill -CONT "$(unit_pid "$machine" agent)"
        expected=failed
        ;;
    watchdog) on "$machine" kill -9 "$(on "$machine" pgrep --exact platformd-pause)" && expected=failed ;;
    agent-and-watchdog)
        on "$machine" kill -STOP "$(unit_pid "$machine" agent)"
        on "$machine" kill -9 "$(on "$machine" pgrep --exact platformd-pause)" "$(unit_pid "$machine" agent)"
        wait_for 10 "the agent has ended" on "$machine" test ! -e "/proc/$(unit_pid "$machine" agent)"
        start_unit "$machine" agent
        expected=failed
        ;;
    unpause) quietly on "$machine" docker unpause "$(container "$machine" /bank/db)" && release && expected=failed ;;
    esac
    wait_for $((started_at + 50 - SECONDS)) "nothing is paused beyond the limit" has_none_paused
    if [[ $1 == *-copy && -e /proc/$gate_pid ]]; then release; fi
    wait_for_backup bank
    wait_for 30 "no copy is left" has_no_copy "$agent_dir"
    wait_for 60 "the cluster is whole" is_whole
    has_none_paused || fail "a task is paused after the backup"
    outcome=$(volume bank '.backup.failure // "complete"')
    new=$(comm -13 <(sort <<<"$before") <(backup_ids bank | sort))
    echo "ok: $2 at $1: nothing is paused; $(wc -w <<<"$new") new backup is listed; $outcome"
    [ "$expected" = "$([ "$outcome" = complete ] && echo complete || echo failed)" ] || fail "expected that the backup is $expected"
    # A backup is complete before old ones are forgotten.
    if [ "$expected" = complete ] || [ "$1" = forget ]; then check_backup "$new"; else [ -z "$new" ] || fail "an incomplete backup is listed"; fi
}

backups() {
    local step victim db
    start_bank
    mkdir "$dir/s3/full" && mount -t tmpfs -o size=4k tmpfs "$dir/s3/full" && head -c 4096 /dev/zero >"$dir/s3/full/filler"
    kill_store && start_store
    ! platformd volumes backup-to "s3:http://$store_address/full" --env-file "$dir/s3.env" || fail "a full store is accepted"
    umount "$dir/s3/full"
    db=$(container "$(machine_of_volume)" /bank/db)
    platformd volumes backup bank
    for step in ${STEPS:-snapshots first-copy paused-copy upload check tag forget}; do
        for victim in agent leader restic store; do
            [[ $step == *-copy && $victim = restic ]] || backup_with_fault "$step" "$victim"
        done
    done
    for victim in hanging-agent watchdog agent-and-watchdog unpause; do backup_with_fault paused-copy "$victim"; done
    platformd volumes backup bank
    expect "the next backup leaves only complete snapshots" "$(backup_ids bank | wc -l)" eval 'plain_restic app-bank snapshots --json | jq length'
    quietly plain_restic app-bank check
    expect "the database has kept its container" "$db" container "$(machine_of_volume)" /bank/db
    check_database "the database" "$dir/confirmed"
}

is_settled() {
    platformd volumes list -o json | jq -e '[.volumes[] | select(.status != "deleted")] | length == 1 and .[0].status == "inUse" and .[0].movingTo == null' &&
        ! compgen -G "$dir/machine-*/lib/platformd/agent/volumes/.[id]*"
}
move_with_fault() { # move_with_fault STEP VICTIM
    local from to victim source
    from=$(machine_of_volume) source=$(volume bank .id)
    to=$((from % 3 + 1))
    quietly platformd volumes move bank --to "m$to" --detach
    case $1 in
    stopping) ;;
    copying) wait_for 120 "the copy has begun" test -e "$dir/machine-$to/lib/platformd/agent/volumes/.import" ;;
    starting) wait_for 120 "the volume has switched" has_volume bank '.hostname[-1:]' "$to" ;;
    esac
    case $2 in
    source | target)
        victim=$([ "$2" = source ] && echo "$from" || echo "$to")
        kill_unit "$victim" agent
        wait_for 10 "the agent has ended" on "$victim" test ! -e "/proc/$(unit_pid "$victim" agent)"
        start_unit "$victim" agent
        ;;
    leader) replace_leader ;;
    store) kill_store && start_store ;;
    cancel) quietly platformd volumes move bank --cancel ;;
    esac
    wait_for 300 "one volume is in use, and no copy is left" is_settled
    wait_for 60 "the cluster is whole" is_whole
    test -s "$dir/machine-$from/lib/platformd/agent/volumes/$source/db-data/PG_VERSION" || fail "the source is gone"
    case "$1 $2" in
    "copying source" | "copying target" | *cancel) [ "$(machine_of_volume)" = "$from" ] || fail "an interrupted copy is used" ;;
    *leader | *store | starting*) [ "$(machine_of_volume)" = "$to" ] || fail "the move has not gone on" ;;
    esac
    has_none_paused || fail "a task is paused"
    check_database "$2 while $1, from m$from to m$to, now on m$(machine_of_volume)" "$dir/confirmed"
}

moves() {
    local number step victim
    start_bank
    # So that a copy takes some seconds on any machine.
    for number in 1 2 3; do tc qdisc add dev "port$number" root tbf rate 160mbit burst 256kb latency 50ms; done
    for step in stopping copying starting; do
        for victim in source target leader store; do move_with_fault "$step" "$victim"; done
    done
    move_with_fault copying cancel
    number=$(machine_of_volume)
    platformd agents drain "m$number" --move-volumes --wait
    [ "$(machine_of_volume)" != "$number" ] || fail "the drain has ended before the move"
    check_database "after a drain" "$dir/confirmed"
}

case $PART in
backups | moves) "$PART" ;;
*) fail "unknown part '$PART'; expected backups or moves" ;;
esac
echo "all checks of '$PART' passed"
