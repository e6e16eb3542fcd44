# Checks of examples/compose that the short and the full test share, after hosts.bash. They run in a copy of the example.
# shellcheck shell=bash disable=SC2154
repository=$PWD fixtures=$PWD/tests/peers/compose
two_hosts=(compose.yaml two-hosts.yaml)

copy_example() { # copy_example DIRECTORY
    mkdir -p "$1"
    cp -r "$repository/examples/compose/." "$fixtures/two-hosts.yaml" "$1"
}
get() { on "$1" curl -sS --max-time 60 "${@:3}" "localhost:${port:-8000}$2" 2>&1; } # get MACHINE PATH [OPTION...]
version() { get "$1" / | sed 's/.*on Python //'; }

# Visits a new shop, through each of the machines in turn.
answers() { # answers MACHINE MACHINE
    get "$1" /
    get "$2" /
    get "$1" /orders --data teapot
    get "$2" /orders --data "Ann's crème"
    get "$1" /orders
    get "$2" /nothing --output /dev/null --write-out '%{http_code}\n'
}
expected_answers="Visit 1 to the shop, on Python 3.12
Visit 2 to the shop, on Python 3.12
Order 1: teapot
Order 2: Ann's crème
1 teapot
2 Ann's crème
404"

check_compose() { # check_compose MACHINE
    quietly here_on "$1" docker-compose up --wait
    expect "the answers under Compose" "$expected_answers" answers "$1" "$1"
    quietly here_on "$1" docker-compose down --volumes
}

# shellcheck disable=SC2120 # Only the full test passes options.
deploy() { quietly platformd deploy "${two_hosts[@]}" "$@"; }
in_db() { on 1 docker exec "$(container 1 /shop/db)" "$@"; }
migrations() { in_db psql -U shop -tAc 'SELECT count(*) FROM migrations'; }
placement() { for app in web db; do for number in 1 2; do count_lines container "$number" "/shop/$app"; done; done | xargs; }

check_first_deployment() {
    deploy
    expect "the web app and the database are on different machines" "0 1 1 0" placement
    expect "the answers on two agents" "$expected_answers" answers 1 2
    expect "the migration has run once" 1 migrations
}

orders_of_load() { get 1 /orders | cut -d ' ' -f 2 | grep "^$(head -n 1 "$dir/placed" | cut -d - -f 1)-" | sort; }
# Places orders through both machines from before the command until after it.
under_load() { # under_load COMMAND...
    local load
    /usr/bin/python3 "$fixtures/load.py" 198.51.100.{1,2}:"${port:-8000}" >"$dir/placed" 2>"$dir/load.log" &
    load=$!
    pids+=("$load")
    wait_for 60 "orders are placed" test -s "$dir/placed"
    "$@"
    kill "$load"
    wait "$load" || fail "requests have failed during '$*'"
    expect "$(cat "$dir/load.log"), and each order is stored once" "$(sort "$dir/placed")" orders_of_load
}

check_upgrade_of_web() {
    local db runs
    db=$(container 1 /shop/db) runs=$(migrations)
    export TAG=3.13
    under_load deploy
    expect "the new version serves on machine 1" 3.13 version 1
    expect "the new version serves on machine 2" 3.13 version 2
    expect "the migration has run once more" $((runs + 1)) migrations
    expect "the database has kept its container" "$db" container 1 /shop/db
}

check_upgrade_of_database() {
    local orders
    orders=$(get 1 /orders)
    export POSTGRES_TAG=17.6
    deploy
    # shellcheck disable=SC2016 # The shell of the container expands it.
    expect "the database has the new image" 17.6 in_db sh -c 'echo $PG_VERSION'
    expect "its rows have survived" "$orders" get 2 /orders
}
