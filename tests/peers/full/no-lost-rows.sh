#!/bin/bash
# Without a terminal, does to PostgreSQL what would lose its rows: scales it, changes its mounts, deletes it, drains and removes its
# machine, imports it, and moves its tag. Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
# shellcheck source=tests/peers/compose/bank.bash
source tests/peers/compose/bank.bash
if [ "${1:-}" != inside ]; then
    install_backup_programs
    install_from_debian 'has_programs docker-registry' docker-registry || not_run "cannot install a registry"
    install_and_isolate tests/peers/full/no-lost-rows.sh
fi
exec </dev/null
data=/var/lib/postgresql/data m1=198.51.100.1 m2=198.51.100.2

sql() { platformd exec "$1" -- psql --host 127.0.0.1 --username postgres --tuples-only --no-align --command "$2"; }
fill() { wait_for 120 "$1 answers" sql "$1" 'CREATE TABLE rows AS SELECT generate_series(1, 1000)'; }
has_rows() { # has_rows WHAT APP
    wait_for 120 "$2 answers" sql "$2" 'SELECT 1'
    expect "$1" 1000 sql "$2" 'SELECT count(*) FROM rows'
}
machine_of() { if [ -n "$(container 1 "/$1")" ]; then echo "$m1"; else echo "$m2"; fi; }
status_says() { local text && text=$(platformd status) && grep -e "$1" <<<"$text"; }
as_deployer() { PLATFORMD_TOKEN=$token "$@"; }
put() { # put PATH BODY
    curl --silent --fail-with-body --cacert "$dir/machine-1/lib/platformd/master/ca.pem" --header "Authorization: Bearer $token" \
        --request PUT --json "$2" "https://198.51.100.1:8443$1"
}
compose() { # compose NAME MOUNTS VOLUMES [FLAG...]
    echo "{name: $1, volumes: {$3}, services: {db: {image: 'postgres:17.5', restart: always, volumes: [$2],
        environment: {POSTGRES_PASSWORD: a-password, POSTGRES_HOST_AUTH_METHOD: trust}}}}" >"$dir/compose.yaml"
    platformd deploy "$dir/compose.yaml" "${@:4}"
}
define() { # define ID VOLUMES [JQ]: writes $dir/ID.json
    jq -n --arg id "$1" --argjson volumes "$2" '{id: $id, cpus: 0.1, mem: 256, networks: [{mode: "container/bridge"}],
        env: {POSTGRES_PASSWORD: "a-password", POSTGRES_HOST_AUTH_METHOD: "trust"},
        container: {type: "DOCKER", docker: {image: "postgres:17.5"}, portMappings: [], volumes: $volumes}} | '"${3:-.}" >"$dir/$1.json"
}
persistent='[{"containerPath": "data", "mode": "RW", "persistent": {"size": 200}}, {"containerPath": "'$data'", "hostPath": "data", "mode": "RW"}]'

check_one_writer() {
    quietly as_deployer compose shop "data:$data" 'data: {}'
    fill shop/db
    expect_failure "scale is refused" "*overlap*" as_deployer platformd scale shop/db 2 --yes
    expect_failure "autoscale is refused" "*overlap*" as_deployer platformd autoscale shop/db --max 2 --cpu 50 --yes
    expect_failure "a PUT is refused" "*overlap*" put '/v2/apps/shop/db?force=true' '{"instances": 2}'
    expect_failure "scaleBy is refused" "*overlap*" put /v2/groups/shop '{"scaleBy": 2}'
    has_rows "one writer has all rows" shop/db
}

check_changed_mounts() {
    local refusal="*Hazard: /shop/db would start without its data*--yes"
    expect_failure "another key is refused" "$refusal" as_deployer compose shop "other:$data" 'other: {}' --force
    expect_failure "another name is refused" "$refusal" as_deployer compose shop "data:$data" 'data: {name: other}'
    expect_failure "an omitted mount is refused" "$refusal" as_deployer compose shop '' ''
    has_rows "the mount has all rows" shop/db
}

check_deletion() {
    define kept "$persistent"
    quietly platformd deploy "$dir/kept.json"
    fill kept
    quietly platformd delete kept
    quietly as_deployer platformd delete --yes shop
    # Once this volume has expired, the others would have, too.
    quietly compose control "data:$data" 'data: {}' --name shop/control
    quietly as_deployer platformd delete --purge shop/control
    wait_for 120 "a purged volume expires" eval '! platformd volumes list | grep control'
    expect "status lists the only copies" 2 count_lines status_says 'has no backup, so it stays'
    quietly platformd deploy "$dir/kept.json"
    quietly as_deployer compose shop "data:$data" 'data: {}'
    has_rows "a deleted app takes its rows back" kept
    has_rows "a deleted project takes its rows back" shop/db
    echo '{name: shop, services: {web: {image: busybox, command: sleep 1000, init: true}}}' >"$dir/compose.yaml"
    quietly as_deployer platformd deploy "$dir/compose.yaml" --prune
    wait_for 60 "status lists the pruned volume" status_says 'has no backup, so it stays'
    quietly as_deployer compose shop "data:$data" 'data: {}' --prune
    has_rows "a pruned database takes its rows back" shop/db
}

check_data_outside_volumes() {
    local number app host
    for number in 1 2; do on "$number" mkdir -p /var/lib/site; done
    define on-host '[{"containerPath": "'$data'", "hostPath": "/var/lib/site", "mode": "RW"}]'
    quietly platformd deploy "$dir/on-host.json"
    quietly compose in-image '' ''
    for app in on-host in-image/db; do
        fill "$app"
        host=$(machine_of "$app")
        [ "$app" != in-image/db ] || wait_for 60 "the files are noticed" eval "! platformd what-if --drain $host"
        quietly platformd update "$app" --env COLOR=green
        has_rows "$app has its rows after an update" "$app"
        quietly platformd agents drain "$host"
        expect_match "a drain leaves $app in place" "*it stays on ?(m? \\()$host*" platformd explain "$app"
        has_rows "$app has its rows during the drain" "$app"
        quietly platformd agents activate "$host"
    done
    quietly platformd delete on-host in-image
}

check_moved_tag() {
    local image=127.0.0.1:5000/postgres:17
    push() { quietly on 1 docker tag "postgres:$1" "$image" && quietly on 1 docker push "$image" && quietly on 1 docker rmi "$image"; }
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: $dir/registry}}, http: {addr: '127.0.0.1:5000'}}" >"$dir/registry.yml"
    on 1 docker-registry serve "$dir/registry.yml" >"$dir/registry.out" 2>&1 &
    wait_for 30 "the registry answers" on 1 curl --fail http://127.0.0.1:5000/v2/
    push 17.5
    define tagged "$persistent" ".container.docker.image = \"$image\" | .constraints = [[\"hostname\", \"IS\", \"$m1\"]]"
    quietly platformd deploy "$dir/tagged.json"
    fill tagged
    push 17.6
    quietly platformd update tagged --mem 300
    quietly platformd restart tagged
    has_rows "more memory keeps the rows" tagged
    # shellcheck disable=SC2016 # The container expands it.
    expect "and the version" 17.5 platformd exec tagged -- sh -c 'echo $PG_VERSION'
    quietly platformd delete --purge tagged
}

check_import() {
    local other=127.0.0.1:18080
    "$binary" master --data-dir "$dir/other" --http "$other" --cluster 127.0.0.1:18081 --dns off >"$dir/other.log" 2>&1 &
    pids+=($!)
    define imported "$persistent"
    wait_for 60 "the other cluster has the app" curl --fail --json "@$dir/imported.json" "$other/v2/apps"
    quietly platformd import --from "http://$other"
    expect_match "an imported database is stopped" "*/imported*stopped*" platformd ps
}

check_removal() {
    quietly platformd agents drain "$m1"
    define lost "$persistent"
    quietly platformd deploy "$dir/lost.json"
    quietly platformd agents activate "$m1"
    fill lost
    start_backups
    quietly platformd volumes backup lost
    on 2 systemctl stop platformd-agent.service
    wait_for 60 "the agent is removed" platformd agents remove "$m2" --force
    wait_for 60 "status names the way back" status_says "'platformd volumes recover /lost"
    expect "the app waits" "" container 1 /lost
    quietly platformd volumes recover lost
    has_rows "the recovered app has its rows" lost
}

start_hosts 2
export PLATFORMD_VOLUME_RETENTION=0s
allowed=exec,host-volumes=/var/lib/site
quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init --allow "$allowed"
quietly on 2 platformd join "$(platformd token create --join 2>/dev/null)" --allow "$allowed"
wait_for 60 "two agents are ready" has_count 2 agents '"status": "ready"'
token=$(platformd token create shop-ci --role deployer --scope /shop 2>/dev/null)
for check in one_writer changed_mounts deletion data_outside_volumes moved_tag import removal; do "check_$check"; done
echo "all checks passed"
