# For the scripts that test the ingress: a master and an agent on loopback, with the ports `http` and `https`.
# shellcheck shell=bash disable=SC2154 # The script and common.bash set the variables.
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
http=$(free_port) https=$(free_port) api=$(free_port) cluster=$(free_port)
export PLATFORMD_URL=http://127.0.0.1:$api

fail() {
    echo "error: $1" >&2
    tail -n 20 "$dir"/*.log >&2
    exit 1
}
expect() { # expect WHAT PATTERN COMMAND...
    local output
    output=$("${@:3}" 2>&1) || true
    # shellcheck disable=SC2053 # It is a pattern.
    [[ $output == $2 ]] || fail "$1: expected '$2', got '$output'"
    echo "$1: $output"
}
start_master() { # start_master FLAG...
    "$platformd" master --data-dir "$dir/master" --http "127.0.0.1:$api" --cluster "127.0.0.1:$cluster" --dns off "$@" \
        >>"$dir/master.log" 2>&1 &
    master=$!
    pids+=("$master")
    wait_for 60 "the master" "$platformd" ps
}
# The proxy outlives the agent, and ends when its directory is removed.
start_agent() { # start_agent FLAG...
    "$platformd" agent --data-dir "$dir/agent" --http 127.0.0.1:0 --masters "127.0.0.1:$cluster" --hostname 127.0.0.1 \
        --runtime process --proxy 127.0.0.1 --ingress-http "127.0.0.1:$http" --ingress-https "127.0.0.1:$https" --dns off \
        --resources "cpus:8;$task_ports" "$@" >"$dir/agent.log" 2>&1 &
    pids+=($!)
}
# Writes NAME.crt, NAME.key, and NAME.pem with both.
self_signed() { # self_signed NAME SUBJECT_ALT_NAME
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj "/CN=$1" -keyout "$dir/$1.key" \
        -addext "subjectAltName=$2" -addext basicConstraints=critical,CA:FALSE -out "$dir/$1.crt" 2>/dev/null
    cat "$dir/$1.crt" "$dir/$1.key" >"$dir/$1.pem"
}
