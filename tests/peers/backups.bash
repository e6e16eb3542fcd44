# For scripts about backups of volumes, after common.bash: an S3 server, and a restic that stops at a chosen step.
# shellcheck shell=bash disable=SC2034,SC2154

# The default schedule would add a backup to a test that runs at 03:00.
rare_schedule='0 3 29 2 *'
copy_gate=$PWD/tests/peers/copy_gate.py

# rclone serves $dir/s3 at $store_address.
start_store() {
    mkdir -p "$dir/s3/backups"
    rclone serve s3 "$dir/s3" --config /dev/null --addr "$store_address" --auth-key the-key-id,the-secret-key >>"$dir/rclone.out" 2>&1 &
    store_pid=$!
    pids+=("$store_pid")
    wait_for 60 "the store answers" curl "http://$store_address"
}
kill_store() { kill -9 "$store_pid" && { wait "$store_pid" || true; } 2>/dev/null; }
write_credentials() { (umask 077 && printf '%s\n' AWS_ACCESS_KEY_ID=the-key-id "AWS_SECRET_ACCESS_KEY=${2:-the-secret-key}" >"$1"); }

# Runs the real restic on the repository NAME, as a user without platformd would.
plain_restic() { # plain_restic NAME ARGUMENT...
    AWS_ACCESS_KEY_ID=the-key-id AWS_SECRET_ACCESS_KEY=the-secret-key "$real_restic" --no-cache --repo "s3:http://$store_address/backups/$1" \
        --password-file "$dir/backups.password" "${@:2}"
}

# Puts a restic into $dir/bin. For the repository of an app, it stops at the step that $dir/hold names, and then writes its pid
# to $dir/held. It first reads the number of bytes that follows the step. A step is a command of restic, or for `backup`: `upload`
# from the local copy, and without one `first-pass` and `paused-pass`. New snapshots get the time in $dir/time, if that exists.
wrap_restic() {
    real_restic=$(command -v restic)
    mkdir -p "$dir/bin"
    cat >"$dir/bin/restic" <<SCRIPT
#!/bin/bash
dir=$dir real=$real_restic
SCRIPT
    cat >>"$dir/bin/restic" <<'SCRIPT'
echo "$*" >>"$dir/restic-arguments"
step=$1
[ "$1" != backup ] || if compgen -G "../../backup-pauses/*" >/dev/null; then step=paused-pass; else step=first-pass; fi
[[ $PWD != */.backup/files ]] || step=upload
[ "$1" != backup ] || [ ! -e "$dir/time" ] || set -- backup --time "$(<"$dir/time")" "${@:2}"
if [[ $RESTIC_REPOSITORY == */app-* ]] && read -r wanted bytes 2>/dev/null <"$dir/hold" && [ "$wanted" = "$step" ]; then
    rm "$dir/hold"
    (
        while read -r _ count <"/proc/$$/io" && [ "$count" -lt "$bytes" ]; do sleep 0.01; done
        kill -STOP $$ && echo $$ >"$dir/held"
    ) </dev/null >/dev/null 2>&1 &
    [ "$bytes" != 0 ] || wait
fi
exec "$real" "$@"
SCRIPT
    chmod +x "$dir/bin/restic"
}
hold_at() { rm -f "$dir/held" && echo "$1 ${2:-0}" >"$dir/hold"; } # hold_at STEP [BYTES]
# Stops the agent's local copy of a directory at the top of a volume, until release_copy.
hold_copy_at() { # hold_copy_at first-copy|paused-copy DIRECTORY
    rm -f "$dir/held" "$2/gate"
    /usr/bin/python3 "$copy_gate" "$1" "$2" "$dir/held" &
    gate_pid=$!
    pids+=("$gate_pid")
    wait_for 30 "the gate is closed" test -e "$2/gate"
}
release_copy() { kill "$gate_pid" && { wait "$gate_pid" || true; } 2>/dev/null; }
has_no_copy() { ! compgen -G "$1/volumes/.[bd]*"; } # has_no_copy DATA_DIRECTORY
wait_until_held() { wait_for 180 "the backup reaches its step" test -s "$dir/held"; }

volume() { platformd volumes list "$1" -o json | jq -r ".volumes[] | select(.status == \"inUse\" or .status == \"stopped\") | $2"; } # volume APP FILTER
has_volume() { [ "$(volume "$1" "$2")" = "$3" ]; } # has_volume APP FILTER VALUE
backup_ids() { platformd volumes backups "$1" -o json | jq -r '.backups[].id'; }
wait_for_backup() { wait_for 300 "the backup ends" has_volume "$1" .backup.isInProgress false; }
has_problem() { platformd status -o json | jq -e --arg code "$1" 'any(.. | objects; .code == $code)'; }

# Runs the script again, where its processes and mounts end with it.
run_isolated() { PLATFORMD_TEST_BINARY=$binary unshare --mount --pid --fork --kill-child --mount-proc "$@"; }
mount_disk() { # mount_disk ext4|xfs SIZE DIRECTORY
    truncate --size "$2" "$3.image" && "mkfs.$1" -q "$3.image" && mkdir "$3" && mount -o loop "$3.image" "$3"
}
