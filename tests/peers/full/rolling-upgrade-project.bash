#!/bin/bash
# Part of rolling-upgrade.sh. Three machines with the release PLATFORMD_RELEASE_BINARY run examples/compose. Their masters and
# then their agents are replaced one at a time, while clients place orders, write keys, and insert rows over one connection to
# PostgreSQL. The client of the release then operates the new cluster.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/compose/shop.bash
source tests/peers/compose/shop.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/full/rolling-upgrade-project.bash

# `platformd` is the client of the release throughout, and the services start with its binary.
new=$binary binary=${PLATFORMD_RELEASE_BINARY:?}
machines=(1 2 3)

# Asks the master of a machine, as an admin.
api() { # api NUMBER PATH [OPTION...]
    curl -sS --fail --max-time 30 --cacert "$dir/ca.pem" --user "$(cat "$dir/machine-1/etc/platformd/credentials")" "${@:3}" \
        "https://198.51.100.$1:8443$2"
}
holds() { api 1 "$1" | jq -e "${@:2}"; } # holds PATH [OPTION...] FILTER
sql() { in_db psql -U shop -v ON_ERROR_STOP=1 -qtAc "$1"; }

start_release() {
    local number
    quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init --allow exec
    for number in 2 3; do quietly on "$number" platformd join "$(platformd token create --join master 2>/dev/null)" --master --allow exec; done
    platformd ca >"$dir/ca.pem" 2>/dev/null
    wait_for 120 "three masters vote" holds /v1/members '[.members[] | select(.isVoter)] | length == 3'
    wait_for 120 "three agents are ready" holds /v1/agents '[.agents[] | select(.status == "ready")] | length == 3'
    deploy
    expect "the release runs the shop" "Order 1: teapot" get 1 /orders --data teapot
    quietly platformd settings set backup-keep 5
}

# The tasks that the masters know, and the processes that the engines run.
tasks() {
    local number
    api 1 /v2/tasks | jq -r '.tasks[] | select(.state == "TASK_RUNNING") | .id' | sort
    for number in "${machines[@]}"; do
        on "$number" docker ps --quiet | sort | on "$number" xargs -r docker inspect --format '{{.Id}} {{.State.Pid}} {{.State.StartedAt}}'
    done
    sql 'SELECT pg_postmaster_start_time(), count(*) FROM migrations'
}

# Each client appends what was confirmed to a file: $dir/keys and $dir/rows. under_load has the orders, in $dir/placed.
start_writers() {
    local client number
    client=$(container 2 /shop/client)
    sql 'CREATE TABLE ledger (number int PRIMARY KEY, backend int DEFAULT pg_backend_pid())'
    touch "$dir/keys" "$dir/rows"
    # A master that is being replaced refuses its share of the keys.
    for ((number = 1; ; number++)); do
        [ ! -e "$dir/load-ends" ] || break
        if [ "$(api $((number % 3 + 1)) "/v1/kv/written/$number" -X PUT --data "$number" 2>/dev/null)" = true ]; then
            echo "written/$number $number" >>"$dir/keys"
        fi
        sleep 0.1
    done &
    key_writer=$!
    # The connection leads through the proxies of machines 2 and 1. psql ends at its first error.
    for ((number = 1; ; number++)); do
        [ ! -e "$dir/load-ends" ] || break
        echo "INSERT INTO ledger VALUES ($number) RETURNING number;"
        sleep 0.1
    done | on 2 docker exec -i "$client" psql -h db -v ON_ERROR_STOP=1 -qtA >"$dir/rows" 2>"$dir/session.log" &
    row_writer=$!
    pids+=("$key_writer" "$row_writer")
}
has_more_lines() { [ "$(wc -l <"$1")" -gt "$2" ]; }
# Keeps a step of the upgrade from passing without load.
wait_for_writes() {
    local file
    for file in placed keys rows; do wait_for 120 "$dir/$file grows" has_more_lines "$dir/$file" $(($(wc -l <"$dir/$file") + 5)); done
}
lost_keys() { api 1 '/v1/kv/written/?recurse' | jq -r '.[] | "\(.Key) \(.Value | @base64d)"' | sort | comm -13 - <(sort "$dir/keys"); }
check_writers() {
    touch "$dir/load-ends"
    wait "$key_writer"
    wait "$row_writer" || fail "the connection to the database has failed"
    expect "none of $(wc -l <"$dir/keys") acknowledged keys is lost" "" lost_keys
    expect "the database has all $(wc -l <"$dir/rows") confirmed rows" "$(cat "$dir/rows")" sql 'SELECT number FROM ledger ORDER BY 1'
    expect "one connection has inserted them" 1 sql 'SELECT count(DISTINCT backend) FROM ledger'
}

runs_new_binary() { on "$1" test "/proc/$2/exe" -ef "$new"; } # runs_new_binary NUMBER PID
service_is_new() { runs_new_binary "$1" "$(cat "$dir/machine-$1/run/platformd-$2.service.pid")"; } # service_is_new NUMBER ROLE
proxy_is_new() { runs_new_binary "$1" "$(on "$1" pgrep --newest --full -- '^[^ ]* proxy ')"; }
replace() { # replace NUMBER ROLE
    sed -i "s|^ExecStart=[^ ]*|ExecStart=$new|" "$dir/machine-$1/etc/systemd/system/platformd-$2.service"
    on "$1" systemctl restart "platformd-$2.service"
    wait_for 60 "the $2 of machine $1 has the new binary" service_is_new "$1" "$2"
}

upgrade() {
    local number version level
    version=$("$new" --version | cut -d ' ' -f 2)
    wait_for_writes
    level=$(api 1 /v1/members | jq '[.members[].level] | max')
    for number in "${machines[@]}"; do
        wait_for 120 "the level stays $level while master $number is old" holds /v1/members ".level == $level"
        replace "$number" master
        wait_for 120 "master $number is ready" api "$number" /ready
        wait_for_writes
        # The login has the address of master 1, which is new, whichever master leads.
        expect_match "master $number is replaced, and the client of the release lists the project" '*db*1/1*postgres:17.5*' platformd ps shop
    done
    # shellcheck disable=SC2016 # The variables are jq's.
    wait_for 120 "the cluster has the level of the new masters" holds /v1/members --arg version "$version" --argjson old "$level" \
        '.level as $level | $level > $old and all(.members[]; .version == $version and .level == $level)'
    for number in "${machines[@]}"; do
        replace "$number" agent
        wait_for 120 "machine $number has a new proxy" proxy_is_new "$number"
        wait_for 120 "agent $number has adopted its tasks" is_adopted "$number"
        wait_for_writes
        echo "ok: agent $number is replaced"
    done
    # shellcheck disable=SC2016 # The variable is jq's.
    wait_for 120 "the agents are ready" holds /v1/agents --arg version "$version" 'all(.agents[]; .status == "ready" and .version == $version)'
}
# Each machine has one instance of the service `client`.
is_adopted() { # is_adopted NUMBER
    local task
    task=$(api 1 /v2/apps/shop/client | jq -r --arg host "198.51.100.$1" '.app.tasks[] | select(.host == $host) | .id') &&
        platformd exec "$task" id
}

# None of these commands may replace a task.
check_old_client() {
    local token first_order='SELECT item FROM orders WHERE id = 1'
    expect_match "ps lists the apps" '*/shop/web*' platformd ps
    expect_match "status shows an app" '*postgres:17.5*' platformd status shop/db
    expect "agents list shows three that are ready" 3 count agents '"status": "ready"'
    expect "members list shows three voters" 3 count members '"isVoter": true'
    expect_match "events has the history of an app" '*/shop/db: was created*' platformd events shop/db
    expect_match "logs reads the output" '*ready to accept connections*' platformd logs shop/db --tail 1000
    expect "exec runs a command" teapot platformd exec shop/db -- psql -U shop -tAc "$first_order"
    expect_match "a job reaches the database" '*teapot*' platformd job run --like shop/client -- psql -h db -tAc "$first_order"
    expect_match "volumes list shows the volume" '*/shop*in use*' platformd volumes list
    expect "the setting has survived" 5 platformd settings get backup-keep
    quietly platformd kv put greeting hello
    expect "a key is written" hello platformd kv get greeting
    quietly platformd secret set /note <<<confidential
    expect_match "a secret is set" '*/note*' platformd secret list
    token=$(platformd token create reader --role viewer --scope /shop 2>/dev/null)
    expect_match "a new token works" '*/shop/web*' env "PLATFORMD_TOKEN=$token" platformd ps
    quietly platformd backup save "$dir/cluster.backup"
    quietly on 1 "$new" backup verify "$dir/cluster.backup" --cluster-secret-file /etc/platformd/cluster.secret
    echo "ok: a backup is saved, and the new binary verifies it"
    deploy
    quietly "$new" deploy "${two_hosts[@]}"
}

start_hosts 3
copy_example "$dir/shop"
cd "$dir/shop"
cp "$fixtures/client.yaml" .
two_hosts+=(client.yaml)
start_release
before=$(tasks)
expect "the project has six tasks" 6 count_matching ^shop_ tasks

start_writers
under_load upgrade
check_writers
expect "no task has restarted in the upgrade" "$before" tasks

check_old_client
expect "nor after both clients have deployed the same files" "$before" tasks
check_upgrade_of_web
check_upgrade_of_database
echo "all checks passed"
