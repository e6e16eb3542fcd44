#!/bin/bash
# Runs images from Docker's registry behind a password: upgrades by tag, digests of versions, rollbacks, Marathon's
# docker.tar.gz, and the credential helper of pass.
# Exits with 77 without Docker, or if a program is not installed and cannot be.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/peers/common.bash
. tests/peers/registry.bash
require pass:pass gnupg:gpg golang-docker-credential-helpers:docker-credential-pass

export GNUPGHOME=$dir/gnupg PASSWORD_STORE_DIR=$dir/pass
trap 'end_processes; remove_containers_and_images; gpgconf --kill all; stop' EXIT
start_registry
# The registry has two names. The agent's helper has a password only for the second one.
images=127.0.0.1:$registry_port/$project
with_helper=localhost:$registry_port/$project

mkdir -m 700 "$GNUPGHOME" "$dir/secrets" "$dir/docker"
{
    gpg --batch --passphrase '' --quick-generate-key platformd-test future-default
    pass init platformd-test
    echo '{"credsStore": "pass"}' >"$dir/docker/config.json"
    docker --config "$dir/docker" login --username "${login%%:*}" --password-stdin "localhost:$registry_port" <<<"${login#*:}"
} >"$dir/pass.out" 2>&1 || { cat "$dir/pass.out" >&2; exit 1; }
docker_config "127.0.0.1:$registry_port" >"$dir/secrets/registry"
with_secret='.secrets.login.source = "registry" | .container.docker.pullConfig.secret = "login"'

mkdir -p "$dir/www/.docker"
cp "$dir/secrets/registry" "$dir/www/.docker/config.json"
tar -C "$dir/www" -czf "$dir/www/docker.tar.gz" .docker
echo '{"credsStore": "pass"}' >"$dir/www/.docker/config.json"
tar -C "$dir/www" -czf "$dir/www/helper.tar.gz" .docker
www=127.0.0.1:$(free_port)
busybox httpd -f -p "$www" -h "$dir/www" &
pids+=($!)

start_master
start_docker_agent --docker-config "$dir/docker/config.json"

pulls_non_root_image() {
    run deploy "$(app web "$images/web:1" "$with_secret")"
    answers web 1 one
}
push web:1 one
check "a non-root image is pulled with the password in pullConfig" pulls_non_root_image

upgrades_by_tag() {
    run deploy "$(app web "$images/web:live" "$with_secret")"
    answers web 1 two
}
push web:live two
check "an upgrade to another tag runs its image" upgrades_by_tag

shows_digest() {
    "$binary" status web | grep -x "Digest: *$1"
    [[ $(api '/v2/apps?embed=apps.tasks' && api /v2/apps/web) != *sha256* ]]
}
check "status shows the digest, /v2 does not" shows_digest "$digest"

restarts() {
    run restart web
    answers web 1 three
}
push web:live three
check "a restart runs what the tag names now" restarts

rolls_back_by_hand() {
    run rollback web
    answers web 1 two
}
check "platformd rollback returns to the image from before the restart" rolls_back_by_hand

# stays_out ID TEXT COMMAND...
stays_out() {
    local output
    output=$(run "${@:3}" 2>&1) && { echo "$output"; return 1; }
    grep 'was rolled back' <<<"$output"
    soon has /v2/deployments 'length == 0'
    run scale "$1" 2
    answers "$1" 2 "$2"
}
with_force="$with_secret | .container.docker.forcePullImage = true"
run deploy "$(app forced "$images/web:live" "$with_force")" "$(app moving "$images/web:live" "$with_force")" >/dev/null
follows_tag() {
    api /v2/apps/moving/tasks -X DELETE
    soon answers moving 1 four
}
push web:live four
check "with forcePullImage a replacement runs what the tag names now" follows_tag
delete moving

push web:live broken
check "a broken push to the same tag is rolled back, and stays out after scaling" \
    stays_out web two deploy "$(app web "$images/web:live" "$with_secret | .env.A = \"1\"")"
check "it also stays out with forcePullImage" stays_out forced three restart forced
delete forced

survives_restart() {
    api /v2/apps/web/tasks -X DELETE | jq -e '.tasks | length == 2'
    soon has /v2/apps/web/tasks '[.tasks[].id | select(endswith(".2"))] | length == 2'
    soon answers web 2 two
}
kill "${pid_of[master]}"
wait "${pid_of[master]}" || true
start_master
check "replacements keep the digest after a restart of the master" survives_restart

runs_repaired_image() {
    run deploy "$(app web "$images/web:live" "$with_secret | .env.A = \"1\"")"
    answers web 2 five
}
push web:live five
check "the definition that failed runs the repaired image" runs_repaired_image

pins_pod() {
    push pod:live one
    jq -n --arg image "$with_helper/pod:live" '{id: "/pod", networks: [{mode: "host"}], containers: [{
        name: "web", resources: {cpus: 0.1, mem: 32}, image: {kind: "DOCKER", id: $image}, endpoints: [{name: "http", hostPort: 0}]
    }]}' >"$dir/pod.json"
    api /v2/pods -d "@$dir/pod.json"
    soon has '/v1/images?app=/pod' ".images[0].digest == \"$digest\""
    push pod:live two
    docker --config "$dir/docker" pull "$with_helper/pod:live"
    api '/v2/pods/pod?force=true' -X PUT -d "$(api /v2/pods/pod | jq '.scaling = {kind: "fixed", instances: 2}')"
    soon answers pod 2 one
}
check "a pod keeps its digest when the tag moves on the agent" pins_pod

# starts ID IMAGE [JQ]
starts() {
    create "$@"
    soon answers "$1" 1 "$1"
    delete "$1"
}
push fetched:1 fetched
check "Marathon's docker.tar.gz gives the password" \
    starts fetched "$images/fetched:1" ".container.type = \"DOCKER\" | .fetch = [{uri: \"http://$www/docker.tar.gz\"}]"
push helped:1 helped
check "a credential helper gives the password" starts helped "$with_helper/helped:1"

# is_refused ID TEXT IMAGE [JQ]
is_refused() {
    create "$1" "$3" ".backoffSeconds = 60 | ${4:-.}"
    soon fails_with "$1" "$2"
    delete "$1"
}
push private:1 private
check "a fetched file cannot run the agent's helper" \
    is_refused intruder 'only --docker-config' "$images/private:1" ".fetch = [{uri: \"http://$www/helper.tar.gz\"}]"
check "forcePullImage without a password is refused although the image is cached" \
    is_refused stranger 'no basic auth credentials' "$images/web:live" '.container.docker.forcePullImage = true'

runs_local_image() {
    # shellcheck disable=SC2016
    docker import -c 'USER 1001' -c 'CMD ["/bin/sh", "-c", "echo local 1001 >/tmp/index.html; exec httpd -f -p 127.0.0.1:$PORT0 -h /tmp"]' \
        "$dir/base.tar" "$images/private:1"
    starts local "$images/private:1" "$with_secret"
}
check "an image that was built locally runs by name" runs_local_image

push back:live one
run deploy "$(app back "$images/back:live" "$with_secret")" >/dev/null
push back:live two
run restart back >/dev/null

kill "$registry_pid"
wait "$registry_pid" || true
restarts_from_cache() {
    run restart web
    answers web 2 five
}
check "a restart uses the cached image while the registry is down" restarts_from_cache

rolls_back_from_cache() {
    run rollback back
    answers back 1 one
}
check "a rollback to the earlier image of a tag needs no registry" rolls_back_from_cache

hides_password() { ! grep -rF -e "${login#*:}" -e "$(printf %s "$login" | base64)" --exclude-dir tasks "$dir"/*.log "$dir/master" "$dir/agent"; }
check "the password is in no log and not in the state" hides_password
finish
