# For the scripts about connections within a project, after hosts.bash.
# shellcheck shell=bash disable=SC2154
inside() { on "$1" docker exec "$(container "$1" "$2")" "${@:3}"; } # inside MACHINE APP COMMAND...
has_output() { local output && output=$("${@:2}" 2>&1 || true) && echo "$output" && [[ $output == *"$1"* ]]; } # has_output TEXT COMMAND...
await() { wait_for 90 "$1" has_output "${@:2}" && echo "ok: $1"; } # await WHAT TEXT COMMAND...

# The rest is for sockets.yaml.
deploy() { VERSION=$1 quietly platformd deploy tests/peers/full/network/sockets.yaml; }
client() { inside "$1" "/net/client$1" python /sockets.py "${@:2}"; } # client MACHINE COMMAND ARGUMENT...
address() { inside "$1" "$2" busybox hostname -i; }                   # address MACHINE APP
start_load() {
    local number
    loads=()
    for number in 1 2; do
        client "$number" load my_api db >"$dir/load-$number" 2>&1 &
        loads[number]=$!
        wait_for 90 "the load runs" inside "$number" "/net/client$number" cat /tmp/load
    done
}
check_load() { # check_load WHAT VERSIONS
    local number
    for number in 1 2; do
        inside "$number" "/net/client$number" rm /tmp/load
        wait "${loads[number]}" || true
        expect_match "$1, from machine $number: $(cat "$dir/load-$number")" "0 of * lost, versions $2" cat "$dir/load-$number"
    done
}
