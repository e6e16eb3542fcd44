#!/bin/bash
# Pulls from Docker's registry over a slow connection, and fills what the agent takes for Docker's disk.
# Exits with 77 without Docker, without permission to mount, or if a program is not installed and cannot be.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash
. tests/peers/registry.bash
require python3:python3

mkdir "$dir/disk" "$dir/secrets"
mount -t tmpfs -o size=4g tmpfs "$dir/disk" 2>/dev/null || not_run "cannot mount a file system"
trap 'end_processes; remove_containers_and_images; umount "$dir/disk"; stop' EXIT
# Changes how full the disk is without using memory. 32 MiB are in use.
resize_disk() { mount -o "remount,size=$1" "$dir/disk"; }
head -c 32M /dev/zero >"$dir/disk/used"

start_registry
front=127.0.0.1:$(free_port)
images=$front/$project
python3 tests/peers/full/pulls.py "$dir" "${front#*:}" "$registry_port" >"$dir/front.out" 2>&1 &
pids+=($!)
wait_for 20 "proxy of the registry" curl -sS "http://$front/v2/"
mkdir "$dir/docker"
docker_config "$front" >"$dir/docker/config.json"
start_master
flags=(--docker-config "$dir/docker/config.json" --docker-socket "$dir/engine.sock")
export PLATFORMD_IMAGE_GC_THRESHOLD=5
start_docker_agent "${flags[@]}"

push slow:1 one
push slow:2 two 40960
push fast:1 fast
run deploy "$(app slow "$images/slow:1" '.instances = 3')" >/dev/null
run deploy "$(app slow "$images/slow:2" '.instances = 3 | .upgradeStrategy.deadlineSeconds = 10')" >"$dir/deploy.out" 2>&1 &
deploy=$!
began=$SECONDS
pulls_of_slow() { grep -c 'images/create.*slow%3A2' "$dir/engine.requests"; }
wait_for 30 "the pull" pulls_of_slow

passes_slow_pull() {
    create fast "$images/fast:1"
    soon answers fast 1 fast
    # The agent reports its pulls once a second.
    soon has /v2/apps/slow/tasks '[.tasks[] | select(.state == "TASK_STARTING")] | length == 3'
    [ "$(pulls_of_slow)" = 1 ]
}
check "three instances share one slow pull, and another app does not wait for it" passes_slow_pull
check "deploy shows the progress" soon grep -E 'pulling .*slow:2 on localhost: [0-9]+% of 4[0-9] MiB' "$dir/deploy.out"
until [ $((SECONDS - began)) -gt 20 ]; do sleep 1; done
touch "$dir/fast"
wait "$deploy" || true
check "a pull that advances may take longer than the deadline of the upgrade" soon answers slow 3 two

is_rate_limited() {
    create limited "$images/limited:1" '.backoffSeconds = 60'
    soon fails_with limited 'the registry limits the rate of pulls'
}
check "a 429 of the registry gets its own advice" is_rate_limited
delete limited

outlasts_failure() {
    create failing "$images/failing:1"
    soon answers failing 1 back
    has /v2/apps/failing '.app.lastTaskFailure == null'
}
push failing:1 back
check "a 503 of the registry fails no task if it passes" outlasts_failure
delete failing

# process ID URI
process() {
    api /v2/apps -d "{\"id\": \"$1\", \"cmd\": \"exit 7\", \"cpus\": 0.1, \"instances\": 2, \"backoffSeconds\": 60,
        \"fetch\": [{\"uri\": \"$2\", \"cache\": true}]}"
}
stops_download() {
    process stalled "http://$front/stalled"
    soon test -e "$dir/stalled"
    soon has /v2/apps/stalled/tasks '[.tasks[] | select(.state == "TASK_STARTING")] | length == 2'
    delete stalled
    soon has /v2/deployments '[.[].affectedApps[]] | index("/stalled") == null'
}
check "a stalled download can be stopped, also by a task that waits for the cache" stops_download
decodes_password() {
    process protected "http://ann:p%40ss@$front/protected"
    soon fails_with protected 'status 7'
}
check "the password in the URI of an artifact is decoded" decodes_password
delete protected

is_versioned() { ! grep -vE '^[A-Z]+ (/version |/v1\.[0-9]+/)' "$dir/engine.requests"; }
check "all requests to Docker name their API version" is_versioned

# Each of these images is unused by the end of this part, and has another reason to stay.
for name in stopped job lost renamed foreign; do
    push "$name:1" "$name"
    [ "$name" != lost ] || lost_digest=$digest
    [ "$name" != foreign ] || docker --config "$dir/docker" pull -q "$images/foreign:1" >/dev/null
    create "$name" "$images/$name:1" '.container.docker.forcePullImage = ("'"$name"'" == "foreign")'
done
push good:live good
run deploy "$(app good "$images/good:live")" >/dev/null
for name in stopped job lost renamed foreign; do wait_for 30 "$name" answers "$name" 1 "$name"; done
api /v2/apps/stopped?force=true -X PUT -d '{"instances": 0}' -o /dev/null
api /v1/jobs -o /dev/null -d "{\"id\": \"job\", \"run\": {\"cpus\": 0.1, \"mem\": 32, \"disk\": 0, \"cmd\": \"id\",
    \"docker\": {\"image\": \"$images/job:1\"}}}"
registry "/v2/$project/lost/manifests/$lost_digest" -X DELETE
docker tag "$images/renamed:1" "$project/renamed:mine"
# In containerd's store, an image loses all of its names when its tag moves.
good_id=$(docker image inspect -f '{{.Id}}' "$images/good:live")
push good:live broken
api /v2/apps/good -X PUT -o /dev/null -d "@$(app good "$images/good:live" '.container.docker.forcePullImage = true |
    .backoffSeconds = 300 | .upgradeStrategy = {minimumHealthCapacity: 0, maximumOverCapacity: 0, autoRollback: false}')"
for name in job lost renamed foreign fast; do delete "$name"; done
moved=()
for text in one two; do
    push moved:live "$text"
    run deploy "$(app moved "$images/moved:live" ".env.TEXT = \"$text\"")" >/dev/null
    moved+=("$(docker image inspect -f '{{.Id}}' "$images/moved:live")")
done
delete moved
only_slow_runs() { [ "$(docker ps -aq --filter "label=platformd.agent=$(cat "$dir/agent.id")" | wc -l)" = 3 ]; }
wait_for 30 "the broken image" has /v2/apps/good '.app.lastTaskFailure'
wait_for 60 "removal of containers" only_slow_runs

is_cached() { for image; do docker image inspect -f '{{.Id}}' "$images/$image" || return; done; }
is_deleted() { for image; do ! is_cached "$image" || return; done; }
sleep 6 # The agent looks for unused images every 5 s.
check "unused images stay while the disk has space" is_cached slow:1 fast:1

kill "${pid_of[agent]}"
wait "${pid_of[agent]}" || true
resize_disk 512m
start_docker_agent "${flags[@]}"
check "above the threshold, unused images are deleted, also after a restart of the agent" soon is_deleted slow:1 fast:1
has_no_id() { for id; do ! docker image inspect "$id" >/dev/null || return; done; }
check "the earlier image of a tag is deleted, too" soon has_no_id "${moved[@]}"
keeps_lost_image() {
    soon grep 'kept unused image.*/lost' "$dir/agent.log"
    is_cached lost:1
}
check "an image that its registry has lost stays" keeps_lost_image
keeps_needed_images() { is_cached stopped:1 good:live job:1 && docker image inspect -f '{{.Id}}' "$good_id"; }
check "images of a stopped app, a last good version and a job stay" keeps_needed_images
check "images that somebody else has pulled or named stay" is_cached foreign:1 renamed:1

reports_pressure() {
    resize_disk 128m
    soon has /v1/agents '.agents[0].conditions | tostring | contains("Docker")'
    resize_disk 4g
    soon has /v1/agents '.agents[0].conditions | tostring | contains("disk pressure") | not'
}
check "a full disk of Docker is disk pressure until it has space again" reports_pressure
finish
