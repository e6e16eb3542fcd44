# For scripts about backups of volumes, after common.bash: an S3 server, and a restic that stops at a chosen step.
# shellcheck shell=bash disable=SC2034,SC2154

# The default schedule would add a backup to a test that runs at 03:00.
rare_schedule='0 3 29 2 *'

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
# to $dir/held. The two passes stop after they have read the number of bytes that follows the step.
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
wait_until_held() { wait_for 180 "restic reaches its step" test -s "$dir/held"; }

volume() { platformd volumes list "$1" -o json | jq -r ".volumes[] | select(.status == \"inUse\" or .status == \"stopped\") | $2"; } # volume APP FILTER
has_volume() { [ "$(volume "$1" "$2")" = "$3" ]; } # has_volume APP FILTER VALUE
backup_ids() { platformd volumes backups "$1" -o json | jq -r '.backups[].id'; }
wait_for_backup() { wait_for 300 "the backup ends" has_volume "$1" .backup.isInProgress false; }
has_problem() { platformd status -o json | jq -e --arg code "$1" 'any(.. | objects; .code == $code)'; }
