# The fixture of the scripts in this directory: a temporary directory `dir`, processes `pids` that end with the script, checks,
# free ports, waiting, a cluster on loopback, and installing. fixture.sh tests it. .ci/peers runs several of the scripts at once.
# shellcheck shell=bash
dir=$(mktemp -d)
pids=()
# Keeps the developer's logins away from the scripts.
export XDG_CONFIG_HOME=$dir/.config
unset PLATFORMD_TOKEN PLATFORMD_CONTEXT
# The disk of this machine may be nearly full.
export PLATFORMD_DISK_WARNING=100
PATH=$PATH:/usr/sbin:/sbin
. .ci/incremental
stop() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait
    rm -rf "$dir"
}
trap stop EXIT
# Names the command at which `set -e` ends the script.
report_failed_command() { # report_failed_command STATUS LINE
    [[ $BASHPID != "$$" || $- != *e* || $1 = 77 ]] || echo "error: ${BASH_SOURCE[1]}:$2: status $1 from: $BASH_COMMAND" >&2
}
set -E
trap 'report_failed_command $? $LINENO' ERR

# Ends the script with the end of each $dir/*.log. The error comes last, where a reader looks first.
fail() {
    local logs=("$dir"/*.log)
    [ ! -e "${logs[0]}" ] || tail -v -n 20 "${logs[@]}" >&2 || true
    echo "error: $*" >&2
    exit 1
}
# Ends a script that cannot run on this machine. With CI=true, .ci/run then fails unless .ci/may-not-run lists the script.
not_run() {
    echo "NOT RUN: $0: $*" >&2
    exit 77
}

# The three checks run their command in a subshell, where a function ends at its first failed step. Bash turns that off in a
# condition, so do not call them after `if` or `!`, or before `&&` or `||`. For a pipeline, pass `eval` and a string.

# The command must succeed, and its standard output must be EXPECTED.
expect() { # expect WHAT EXPECTED COMMAND...
    local check_output check_status check_errors=$dir/check-$BASHPID.err
    run_check "${@:3}" 2>"$check_errors"
    [ "$check_status" = 0 ] || fail "$1: '${*:3}' failed with status $check_status: $check_output$(sed '1s/^/\n/' "$check_errors")"
    [ "$check_output" = "$2" ] || fail "$1: expected '$2', got '$check_output'$(sed '1s/^/\n/' "$check_errors")"
    echo "ok: $1"
}
# The command must succeed, and its standard output and error together must match the glob PATTERN.
expect_match() { # expect_match WHAT PATTERN COMMAND...
    local check_output check_status
    run_check with_errors "${@:3}"
    [ "$check_status" = 0 ] || fail "$1: '${*:3}' failed with status $check_status: $check_output"
    check_pattern "$1" "$2"
}
# The command must exist and fail, and its standard output and error together must match the glob PATTERN.
expect_failure() { # expect_failure WHAT PATTERN COMMAND...
    local check_output check_status
    run_check with_errors "${@:3}"
    case $check_status in
    0) fail "$1: '${*:3}' succeeded: $check_output" ;;
    126 | 127) fail "$1: cannot run '${*:3}': $check_output" ;;
    esac
    check_pattern "$1" "$2"
}
run_check() { # run_check COMMAND...: sets check_output and check_status
    set +e
    check_output=$(set -e; "${1:?a check needs a command}" "${@:2}")
    check_status=$?
    set -e
}
with_errors() { "${1:?a check needs a command}" "${@:2}" 2>&1; }
check_pattern() { # check_pattern WHAT PATTERN
    # shellcheck disable=SC2053 # It is a pattern.
    [[ $check_output == $2 ]] || fail "$1: expected '$2', got '$check_output'"
    echo "ok: $1"
}
# Prints the lines that grep selects. Unlike grep, it succeeds if there are none; it still fails if it cannot read a file.
matching() { grep "$@" || [ $? = 1 ]; }
count_lines() { "$@" | wc -l; }                      # count_lines COMMAND...
count_matching() { "${@:2}" | matching -c -e "$1"; } # count_matching PATTERN COMMAND...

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
    local last_attempt=$dir/attempt-$BASHPID.out
    until "$@" >"$last_attempt" 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $what$(tail -n 3 "$last_attempt" | sed '1s/^/; the last attempt printed: /')"
        sleep 0.1
    done
}

# A cluster on loopback. Each process has a NAME, by default its role: its data is in $dir/NAME, its log is $dir/NAME.log, and its
# process id is ${pid_of[NAME]}. A FLAG replaces the default of that name, and `--flag=` leaves it out.
declare -A pid_of
start_role() { # start_role ROLE [NAME] [FLAG...]
    local role=$1 name=$1 flag flags=() default
    shift
    if [[ ${1:--} != -* ]]; then name=$1 && shift; fi
    local defaults=("--data-dir=$dir/$name" --dns=off)
    case $role in
    master) defaults+=("--http=$api_address" "--cluster=$cluster_address") ;;
    agent) defaults+=(--http=127.0.0.1:0 "--masters=$cluster_address" --hostname=localhost "--resources=$task_ports") ;;
    dev) defaults+=("--http=$api_address" --cluster=127.0.0.1:0 "--resources=cpus:4;mem:4096;$task_ports") ;;
    esac
    [ "$role" = master ] || defaults+=(--runtime=process --proxy=off)
    for default in "${defaults[@]}"; do
        for flag in "$@"; do [ "${flag%%=*}" != "${default%%=*}" ] || continue 2; done
        flags+=("$default")
    done
    for flag in "$@"; do [[ $flag == --*= ]] || flags+=("$flag"); done
    "$binary" "$role" "${flags[@]}" >>"$dir/$name.log" 2>&1 &
    # shellcheck disable=SC2034
    pid_of[$name]=$!
    pids+=($!)
}
# Sets binary, api_address, cluster_address and PLATFORMD_URL. A master that starts again keeps its addresses.
prepare_cluster() {
    [ -n "${binary:-}" ] || binary=$(binary_under_test)
    : "${api_address:=127.0.0.1:$(free_port)}" "${cluster_address:=127.0.0.1:$(free_port)}"
    export PLATFORMD_URL=http://$api_address
}
# These two return when the cluster is ready. For a master without plain HTTP, call prepare_cluster and start_role.
# shellcheck disable=SC2120
start_master() { # start_master [FLAG...]
    prepare_cluster
    start_role master "$@"
    wait_until_ready "$api_address"
}
# shellcheck disable=SC2120
start_dev() { # start_dev [FLAG...]
    prepare_cluster
    start_role dev "$@"
    wait_until_ready "$api_address"
}
# shellcheck disable=SC2120
start_agent() { start_role agent "$@"; } # start_agent [NAME] [FLAG...]
# Starts master1 to masterCOUNT. Their HTTP addresses are in `apis`, from index 1.
start_masters() { # start_masters COUNT [FLAG...]
    local n clusters=()
    [ -n "${binary:-}" ] || binary=$(binary_under_test)
    apis=()
    for n in $(seq "$1"); do apis[n]=127.0.0.1:$(free_port) clusters[n]=127.0.0.1:$(free_port); done
    cluster_address=$(IFS=, && echo "${clusters[*]}") api_address=${apis[1]}
    PLATFORMD_URL=$(IFS=, && echo "${apis[*]/#/http://}")
    export PLATFORMD_URL
    for n in $(seq "$1"); do
        start_role master "master$n" --http "${apis[n]}" --cluster "${clusters[n]}" --masters "$cluster_address" "${@:2}"
    done
    # A majority answers requests before the last master has learned that it is a member.
    for n in $(seq "$1"); do wait_until_ready "${apis[n]}"; done
}
wait_until_ready() { wait_for 60 "$1 is ready" curl -fsS --max-time 10 "http://$1/ready"; } # wait_until_ready ADDRESS
wait_for_agents() { wait_for 60 "$1 agents are ready" has_ready_agents "$1"; } # wait_for_agents COUNT
has_ready_agents() { [ "$("$binary" agents list -o json | grep -c '"status": "ready"')" = "$1" ]; }

# Runs a command while no other script runs one under the same name. Installers share caches and databases.
exclusively() { # exclusively NAME COMMAND...
    { flock 9 && "${@:2}" 9>&-; } 9>>"/tmp/platformd-test-$UID-$1.lock"
}

# Installs packages of Debian unless CHECK succeeds, and fails if it still does not. CHECK runs under the lock, too, because
# a program appears before its installation has ended.
install_from_debian() { # install_from_debian CHECK PACKAGE...
    exclusively apt install_unless "$@" >"$dir/apt.out" 2>&1 || { tail -n 5 "$dir/apt.out" >&2 && false; }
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
    exclusively conda micromamba create -y -q -p "$prefix" -c conda-forge "$1" >"$prefix.out" 2>&1 ||
        { tail -n 5 "$prefix.out" >&2 && return 1; }
    PATH=$prefix/bin:$PATH
}
