#!/bin/bash
# Uses the catalog, keys, locks and semaphores with Consul's own command line, and so with its Go client.
# Exits with 77 if it is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash

command -v consul >/dev/null || install_from_conda_forge consul=1.7.3 ||
    not_run "consul is not installed (micromamba install -c conda-forge consul)"

platformd=$(binary_under_test)

(umask 077 && echo ann:secret >"$dir/users")
start_master --http-credentials "$dir/users"
start_agent
export PLATFORMD_HTTP_CREDENTIALS=$dir/users
export CONSUL_HTTP_ADDR=$api_address CONSUL_HTTP_TOKEN=ann:secret

check() { expect_match "${*:2}" "$@"; }     # check PATTERN COMMAND...
refuses() { expect_failure "${*:2}" "$@"; } # refuses PATTERN COMMAND...
watch() { # watch NAME ARGUMENTS...
    consul watch "${@:2}" "cat >>'$dir/$1.log'" >"$dir/$1-watch.log" 2>&1 &
    pids+=($!)
}

watch service -type service -service hello -passingonly true
"$platformd" deploy examples/hello.json >"$dir/deploy.log" 2>&1 || { cat "$dir/deploy.log" >&2; exit 1; }
wait_for 10 "instance in consul watch" grep -q '"Service":"hello"' "$dir/service.log"
check $'consul\nhello' consul catalog services
check '*localhost*127.0.0.1*dc1*' consul catalog nodes -service hello
check '*localhost*alive*1.7.0*dc1*' consul members

watch key -type key -key shop/color
refuses '*403*' env CONSUL_HTTP_TOKEN=ann:wrong consul kv put shop/color red
check 'Success!*' consul kv put -flags 7 shop/color red
check red "$platformd" kv get shop/color
index=$(consul kv get -detailed shop/color | awk '$1 == "ModifyIndex" { print $2 }')
check 'Success!*' consul kv put -cas -modify-index "$index" shop/color blue
refuses '*CAS failed*' consul kv put -cas -modify-index "$index" shop/color green
wait_for 10 "value in consul watch" grep -q "$(printf blue | base64)" "$dir/key.log"
consul kv export shop/ >"$dir/keys.json"
check 'Success!*' consul kv delete -recurse shop/
refuses '*No key exists*' consul kv get shop/color
check 'Imported: shop/color' consul kv import "@$dir/keys.json"
check shop/color:blue consul kv get -recurse shop/

# Prints the greatest number of commands that ran at the same time.
most_holders() { # most_holders LIMIT
    local contenders=() file=$dir/holders-$1
    for _ in 1 2 3 4; do
        consul lock -n "$1" "locks/$1" "echo 1 >>'$file'; sleep 1; echo -1 >>'$file'" &
        contenders+=($!)
    done
    wait "${contenders[@]}"
    awk '{ now += $1; if (now > most) most = now } END { print most " of " NR / 2 }' "$file"
}
check '1 of 4' most_holders 1
check '[12] of 4' most_holders 2

"$platformd" delete hello >/dev/null
echo "$(consul version | head -n 1) used the catalog, keys, watches, a lock and a semaphore"
