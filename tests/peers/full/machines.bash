# For scripts that run `init` and `join` with default paths and ports, after common.bash. Each machine has its own network,
# processes, name, /etc, /var/lib and /run. A script stands in for systemctl; systemd.sh has the real one.
# shellcheck shell=bash disable=SC2154

# Runs the calling script again in namespaces of its own, with the argument "inside". A script of another directory sets
# isolated_script to its path.
isolate() { # isolate PROGRAM...
    local program isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    for program in ip nsenter curl "$@"; do
        command -v "$program" >/dev/null || not_run "$program is missing"
    done
    "${isolated[@]}" true 2>/dev/null || not_run "cannot create namespaces"
    PLATFORMD_TEST_BINARY=$binary "${isolated[@]}" bash "${isolated_script:-tests/peers/full/$(basename "$0")}" inside || exit
    exit
}

on() { LOG_PREFIX=$dir/$1 nsenter --target "${holders[$1]}" --net --mount --uts "--pid=/proc/${holders[$1]}/ns/pid_for_children" "${@:2}"; }
# Runs a command with the login that `init` has given to the user ann.
ann() { XDG_CONFIG_HOME=$dir/ann/.config platformd "$@"; }
count() { count_matching "$2" ann "$1" list -o json; }
has_count() { local found && found=$(count "${@:2}") && [ "$found" = "$1" ]; }
# Files of a running machine may vanish during the search, so only the paths themselves must exist.
files_with() { ls -d "${@:2}" >/dev/null && { grep -rlsF -e "$1" "${@:2}" || true; }; } # files_with TEXT PATH...

# Machine N has the address 198.51.100.N and the name mN. The script itself has 198.51.100.254.
start_machines() { # start_machines COUNT
    unset DOCKER_HOST XDG_RUNTIME_DIR XDG_CONFIG_HOME http_proxy HTTP_PROXY https_proxy HTTPS_PROXY
    # All processes of a machine end with the one that holds its namespaces.
    holders=()
    # nsenter stops itself when its program is stopped, and would then never end.
    trap 'exec 2>/dev/null; kill -9 "${holders[@]}" || true; kill -CONT 0; stop' EXIT
    chmod 755 "$dir"
    mkdir "$dir/bin"
    install -d -o 1000 -g 1000 "$dir/ann"
    ln -s "$binary" "$dir/bin/platformd"
    cat >"$dir/bin/systemctl" <<'SCRIPT'
#!/bin/bash
case $1 in start | restart | stop) ;; *) exit 0 ;; esac
if pid=$(cat "/run/$2.pid" 2>/dev/null) && kill -0 "$pid" 2>/dev/null; then
    [ "$1" != start ] || exit 0
    kill "$pid"
    while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
fi
[ "$1" != stop ] || exit 0
read -ra command < <(sed -n 's/^ExecStart=//p' "/etc/systemd/system/$2")
while :; do
    "${command[@]}" &
    echo $! >"/run/$2.pid"
    wait $!
    [ $? = 4 ] || break
done >>"$LOG_PREFIX-$2.log" 2>&1 </dev/null &
SCRIPT
    chmod +x "$dir/bin/systemctl"
    PATH=$dir/bin:$PATH
    ip link set lo up
    ip link add hub type bridge
    ip address add 198.51.100.254/24 dev hub
    ip link set hub up
    local number root
    for number in $(seq "$1"); do
        root=$dir/machine-$number
        mkdir -p "$root"/{etc,lib,run/systemd/system}
        cp -a /etc/alternatives /etc/protocols "$root/etc" 2>/dev/null || true
        printf '%s\n' root:x:0:0::/:/bin/sh "ann:x:1000:1000::$dir/ann:/bin/sh" >"$root/etc/passwd"
        echo 127.0.0.1 localhost >"$root/etc/hosts"
        echo nameserver 127.0.0.1 >"$root/etc/resolv.conf"
        # shellcheck disable=SC2016 # The inner shell expands it.
        unshare --net --mount --pid --uts --fork --kill-child --mount-proc bash -ec 'echo "m$1" >/proc/sys/kernel/hostname
            mount --bind "$0/lib" /var/lib; mount --bind "$0/run" /run; mount --bind "$0/etc" /etc; touch "$0/mounted"
            sleep infinity & wait' "$root" "$number" &
        holders[number]=$!
        wait_for 10 "machine $number has its own files" test -e "$root/mounted"
        ip link add "port$number" type veth peer name eth0 netns "${holders[number]}"
        ip link set "port$number" master hub up
        on "$number" ip link set lo up
        on "$number" ip address add "198.51.100.$number/24" dev eth0
        on "$number" ip link set eth0 up
        on "$number" ip route add default via 198.51.100.254
    done
}
