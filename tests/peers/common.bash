# For the scripts in this directory: a temporary directory `dir`, processes `pids` that end with the script, free
# ports, waiting, and installing. .ci/peers runs several of the scripts at once.
# shellcheck shell=bash
dir=$(mktemp -d)
pids=()
# Keeps the developer's logins away from the scripts.
export XDG_CONFIG_HOME=$dir/.config
unset PLATFORMD_TOKEN PLATFORMD_CONTEXT
stop() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait
    rm -rf "$dir"
}
trap stop EXIT

# Prints the path of the binary, which is built as for .ci/test unless PLATFORMD_TEST_BINARY names one.
binary_under_test() {
    [ -n "${PLATFORMD_TEST_BINARY:-}" ] || cargo test --locked -q --workspace --features testkit --test it --no-run >&2 || return
    realpath "${PLATFORMD_TEST_BINARY:-${CARGO_TARGET_DIR:-target}/debug/platformd}"
}

# Scripts that run at the same time have different slots, from 0 to 7, and each slot has its own ports.
slot=${PLATFORMD_TEST_SLOT:-$((RANDOM % 8))}
# For --resources.
# shellcheck disable=SC2034
task_ports="ports:[$((30000 + slot * 340))-$((30339 + slot * 340))]"
# For --service-ports, if a proxy runs. They are apart from the first default ones, which `dev` cannot change.
# shellcheck disable=SC2034
service_ports=$((11000 + slot * 100))-$((11099 + slot * 100))

# Prints each port once. The ports are below those of tasks and the ephemeral range, so they stay free.
free_port() {
    while :; do
        local port=$((20000 + slot * 1250 + RANDOM % 1250))
        [ ! -e "$dir/port-$port" ] || continue
        touch "$dir/port-$port"
        (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || { echo "$port"; return; }
    done
}
wait_for() { # wait_for SECONDS WHAT COMMAND...
    local deadline=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            echo "error: timed out: $what" >&2
            tail -n 20 "$dir"/*.log >&2
            exit 1
        fi
        sleep 0.1
    done
}

# Runs a command while no other script runs one under the same name. Installers share caches and databases.
exclusively() { # exclusively NAME COMMAND...
    { flock 9 && "${@:2}" 9>&-; } 9>>"/tmp/platformd-test-$UID-$1.lock"
}

# Installs packages of Debian unless CHECK succeeds, and fails if it still does not. CHECK runs under the lock, too, because
# a program appears before its installation has ended.
install_from_debian() { # install_from_debian CHECK PACKAGE...
    exclusively apt install_unless "$@" >/dev/null 2>&1
}
install_unless() {
    local install=(apt-get install -y -q --no-install-recommends -o DPkg::Lock::Timeout=300 "${@:2}")
    if ! eval "$1" && [ "$UID" = 0 ]; then
        "${install[@]}" || { apt-get update -q && "${install[@]}"; }
    fi
    eval "$1"
}
has_programs() { type -P "$@" >/dev/null; }

# Installs a package of conda-forge, NAME=VERSION, for this script only, and puts its programs first in PATH.
install_from_conda_forge() {
    local prefix=$dir/${1%%=*}
    exclusively conda micromamba create -y -q -p "$prefix" -c conda-forge "$1" >"$prefix.out" 2>&1 && PATH=$prefix/bin:$PATH
}
