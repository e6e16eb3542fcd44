#!/bin/bash
# A deployer makes five releases of examples/compose, and rolls back to the second, under load and across a kill of the leader.
# The web app is then as it was, the database has never restarted, and no request has failed.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/compose/shop.bash
source tests/peers/compose/shop.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/full/releases.sh

# Prints one line for each container of an app, on all machines.
inspect() { # inspect APP FORMAT
    local number id
    for number in 1 2 3; do
        for id in $(container "$number" "$1"); do on "$number" docker inspect --format "$2" "$id"; done
    done
}
database() { inspect /shop/db '{{.Id}} {{.State.StartedAt}}'; }
web() {
    inspect /shop/web '{{.Image}} {{.Path}} {{.Args}} {{.Config.User}}'
    # shellcheck disable=SC2016 # The shell of the container expands them.
    platformd exec shop/web -- sh -c 'echo $PYTHON_VERSION $GREETING $CACHE_KEY $DATABASE_URL; cat /app/release' </dev/null
}
runs() { platformd exec shop/db -- psql -U shop -tAc 'SELECT count(*) FROM migrations' </dev/null; }
releases() { platformd releases shop -o json | jq -r "$1"; }

release() { # release NUMBER
    echo "file $1" >web/release
    git add . && git -c user.name=ci -c user.email=ci@example.com commit -qm "Release $1"
    NUMBER=$1 TAG=3.1$((3 - $1 % 2)) quietly platformd deploy . --message "number $1"
}

has_begun() { [ "$(releases '.releases[0].number')" = "$1" ]; }
kill_leader_during() { # kill_leader_during RELEASE
    local leader
    wait_for 120 "release $1 has begun" has_begun "$1"
    leader=$(curl -fsS --cacert "$ca" -H "Authorization: Bearer $token" https://198.51.100.1:8443/v2/leader | jq -r .leader)
    leader=${leader%:*} && leader=${leader##*.}
    on "$leader" kill -9 "$(cat "$dir/machine-$leader/run/platformd-master.service.pid")"
    echo "the leader on machine $leader was killed"
}

release_and_roll_back() {
    local killer
    release 2
    second=$(web)
    release 3
    kill_leader_during 4 &
    killer=$!
    release 4
    wait "$killer"
    release 5
    [ "$(web)" != "$second" ] || fail "release 5 has changed nothing"
    expect_match "the rollback is a release" "*Release 6 of /shop restores release 2*" platformd rollback shop --to 2
}

start_hosts 3
quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init --allow exec
for number in 2 3; do
    quietly on "$number" platformd join "$(platformd token create --join master 2>/dev/null)" --master --allow exec
done
wait_for 60 "three agents are ready" has_count 3 agents '"status": "ready"'
ca=$dir/machine-1/lib/platformd/master/ca.pem
token=$(platformd token create ci --role deployer --scope /shop 2>/dev/null)
export XDG_CONFIG_HOME=$dir/ci
quietly platformd login "$(echo https://198.51.100.{1,2,3}:8443 | tr ' ' ,)" --ca-file "$ca" <<<"$token"

copy_example "$dir/shop"
cd "$dir/shop"
git init -q
# A deployer publishes only ports in the range of service ports.
port=18000
export WEB_PORT=$port
# shellcheck disable=SC2016 # Compose's variables.
echo 'services: {web: {scale: 2, environment: {GREETING: "hello-${NUMBER}", CACHE_KEY: "key-${NUMBER}"}}}' >compose.override.yaml
release 1
first=$(database)
[ -n "$first" ] || fail "the database has no container"
under_load release_and_roll_back

platformd releases shop
expect "the containers of the web app equal those of release 2" "$second" web
expect_match "they have its image, variables and file" "*3.13 hello-2 key-2*file 2" web
expect "the database has never restarted" "$first" database
expect "the rollback has run no migration" 5 runs
expect "the release has its author and commit" "current ci $(git rev-parse --short HEAD~3)" \
    releases '.releases[0] | "\(.result) \(.author) \(.commit)"'
echo "all checks passed"
