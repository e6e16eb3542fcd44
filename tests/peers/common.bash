# For the scripts in this directory: a temporary directory `dir`, processes `pids` that end with the script, free
# ports, and waiting.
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
    [ -n "${PLATFORMD_TEST_BINARY:-}" ] || cargo test --locked -q --features testkit --test it --no-run >&2 || return
    realpath "${PLATFORMD_TEST_BINARY:-${CARGO_TARGET_DIR:-target}/debug/platformd}"
}

# Prints each port once. The ports are below those of tasks and the ephemeral range, so they stay free.
free_port() {
    while :; do
        local port=$((20000 + RANDOM % 10000))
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

# Installs a package of conda-forge, NAME=VERSION, for this script only, and puts its programs first in PATH.
install_from_conda_forge() {
    local prefix=$dir/${1%%=*}
    command -v micromamba >/dev/null && micromamba create -y -q -p "$prefix" -c conda-forge "$1" >"$prefix.out" 2>&1 &&
        PATH=$prefix/bin:$PATH
}
