# For the scripts that pull from a registry, after common.bash: a registry behind a password, images to push to it, an
# agent with Docker, and checks that go on after a failure.
# shellcheck shell=bash disable=SC2154

# require PACKAGE:PROGRAM...
require() {
    local entry
    docker info >/dev/null 2>&1 || not_run "Docker does not answer"
    for entry in "$@"; do
        install_from_debian "has_programs ${entry#*:}" "${entry%:*}" ||
            not_run "${entry#*:} is not installed (Debian: ${entry%:*})"
    done
}
require docker-registry:docker-registry apache2-utils:htpasswd busybox-static:busybox jq:jq curl:curl
if ldd "$(command -v busybox)" >/dev/null 2>&1; then
    not_run "busybox is not linked statically (Debian: busybox-static)"
fi

binary=$(binary_under_test)
login='team:pass/word+?'
# A part of the names of all images of this run.
project=platformd-test-$$
failures=0

remove_containers_and_images() {
    local agent image
    agent=$(cat "$dir/agent.id" 2>/dev/null) || agent=none
    docker ps -aq --filter "label=platformd.agent=$agent" | xargs -r docker rm -f >/dev/null 2>&1 || true
    for image in $(docker images --format '{{.Repository}} {{.ID}}' | awk -v p="$project/" 'index($1, p) { print $2 }' | sort -u); do
        docker rmi -f "$image" >/dev/null 2>&1 || true
    done
}
# The processes end first, so that the agent starts no more containers.
end_processes() {
    local pid
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait
    pids=()
}

start_registry() {
    registry_port=$(free_port)
    htpasswd -Bbc -C 4 "$dir/htpasswd" "${login%%:*}" "${login#*:}" 2>/dev/null
    cat >"$dir/registry.yml" <<YAML
version: 0.1
storage: { filesystem: { rootdirectory: "$dir/registry" }, delete: { enabled: true } }
http: { addr: "127.0.0.1:$registry_port", relativeurls: true }
auth: { htpasswd: { realm: test, path: "$dir/htpasswd" } }
YAML
    docker-registry serve "$dir/registry.yml" >"$dir/registry.out" 2>&1 &
    registry_pid=$!
    pids+=("$registry_pid")
    wait_for 20 "registry" registry /v2/

    mkdir -p "$dir/base/bin" "$dir/base/tmp"
    chmod 1777 "$dir/base/tmp"
    cp "$(command -v busybox)" "$dir/base/bin/"
    for program in sh httpd id sleep; do ln -s busybox "$dir/base/bin/$program"; done
    tar -C "$dir/base" -cf "$dir/base.tar" bin tmp
}

registry() { curl -fsS -u "$login" "http://127.0.0.1:$registry_port$1" "${@:2}"; }
sha() { echo "sha256:$(sha256sum "$1" | cut -d' ' -f1)"; }

# docker_config REGISTRY: prints a file as 'docker login' writes it.
docker_config() { jq -n --arg at "$1" --arg login "$login" '{auths: {($at): {auth: ($login | @base64)}}}'; }

# upload NAME FILE TYPE: prints the descriptor of the blob.
upload() {
    local location
    location=$(registry "/v2/$project/$1/blobs/uploads/" -X POST -o /dev/null -D - | tr -d '\r' | sed -n 's/^[Ll]ocation: //p')
    registry "$location&digest=$(sha "$2")" -X PUT -H 'Content-Type: application/octet-stream' --data-binary "@$2"
    echo "{\"mediaType\": \"application/vnd.docker.$3\", \"size\": $(stat -c %s "$2"), \"digest\": \"$(sha "$2")\"}"
}

# push NAME:TAG TEXT [KIB]: pushes an image with USER 1001 that answers with TEXT and its user id on $PORT0, or exits if
# TEXT is "broken". Sets `digest`. Does not use the engine, so that the engine has only what the agent pulls.
push() {
    local name=${1%:*} work layers=() layer
    work=$(mktemp -d -p "$dir")
    if [ "$2" = broken ]; then
        echo 'exit 1' >"$work/run"
    else
        # shellcheck disable=SC2016
        printf 'echo "%s $(id -u)" >/tmp/index.html; exec httpd -f -p "127.0.0.1:${PORT0:-$ENDPOINT_HTTP}" -h /tmp\n' "$2" >"$work/run"
    fi
    { echo "$project $1"; head -c "${3:-0}K" /dev/urandom; } >"$work/data"
    tar -C "$work" --mode 644 -cf "$work/top.tar" run data
    for layer in "$dir/base.tar" "$work/top.tar"; do
        [ -e "$layer.gz" ] || gzip -1 -k "$layer"
        layers+=("$(upload "$name" "$layer.gz" image.rootfs.diff.tar.gzip)")
    done
    cat >"$work/config" <<JSON
{"architecture": "$(docker version -f '{{.Server.Arch}}')", "os": "linux",
 "config": {"User": "1001", "Env": ["PATH=/bin"], "Cmd": ["sh", "/run"]},
 "rootfs": {"type": "layers", "diff_ids": ["$(sha "$dir/base.tar")", "$(sha "$work/top.tar")"]}}
JSON
    local type=application/vnd.docker.distribution.manifest.v2+json
    cat >"$work/manifest" <<JSON
{"schemaVersion": 2, "mediaType": "$type", "config": $(upload "$name" "$work/config" container.image.v1+json),
 "layers": [${layers[0]}, ${layers[1]}]}
JSON
    registry "/v2/$project/$name/manifests/${1#*:}" -X PUT -H "Content-Type: $type" --data-binary "@$work/manifest"
    # shellcheck disable=SC2034
    digest=$(sha "$work/manifest")
}

# start_docker_agent FLAG...
start_docker_agent() {
    : "${agent_http:=$(free_port)}"
    start_agent --http "127.0.0.1:$agent_http" --hostname= --runtime= --secrets-dir "$dir/secrets" \
        --resources "cpus:8;mem:8192;$task_ports" "$@"
    wait_for 30 "agent" curl -fsS "http://127.0.0.1:$agent_http/metrics"
    wait_for 30 "registration" has /v1/agents '.agents[0].status == "ready"'
    api /v1/agents | jq -r '.agents[0].id' >"$dir/agent.id"
}

api() { curl -fsS -H 'Content-Type: application/json' "$PLATFORMD_URL$1" "${@:2}"; }
has() { api "$1" | jq -e "$2" >/dev/null; }

# app ID IMAGE [JQ]: writes a definition, and prints the name of its file.
app() {
    jq -n --arg id "$1" --arg image "$2" '{
        id: $id, cpus: 0.1, mem: 32, backoffSeconds: 0, portDefinitions: [{port: 0}], taskKillGracePeriodSeconds: 1,
        container: {type: "MESOS", docker: {image: $image}},
        healthChecks: [{protocol: "MESOS_HTTP", path: "/", intervalSeconds: 1, timeoutSeconds: 1, delaySeconds: 0,
                        maxConsecutiveFailures: 30}]
    } | '"${3:-.}" >"$dir/$1.json"
    echo "$dir/$1.json"
}
run() { "$binary" "$@" --timeout 60s; }
create() { api /v2/apps -d "@$(app "$@")" -o /dev/null; }
delete() { api "/v2/apps/$1?force=true" -X DELETE -o /dev/null; }

# soon COMMAND...: repeats it for up to 30 s. Unlike wait_for, does not end the script.
soon() {
    local deadline=$((SECONDS + ${patience:-30}))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

# answers ID COUNT TEXT: whether the app has COUNT tasks, and all answer with TEXT as user 1001.
answers() {
    local port found
    found=$(for port in $(api "/v2/apps/$1/tasks" | jq '.tasks[].ports[0]'); do
        curl -sS -m 5 "http://127.0.0.1:$port/" 2>&1 || true
    done | sort | uniq -c | xargs -0)
    echo "$1 answers: $found"
    [[ $found =~ ^\ *$2\ $3\ 1001[[:space:]]*$ ]]
}

# fails_with ID TEXT: whether the latest failure of the app contains TEXT.
fails_with() { api "/v2/apps/$1" | jq -r '.app.lastTaskFailure.message' | tee /dev/stderr | grep -F -- "$2"; }

# check TEXT COMMAND...: prints one line. The command runs with `set -e`, in a subshell.
check() {
    local status
    set +e
    (set -e; "${@:2}") >"$dir/check.out" 2>&1
    status=$?
    set -e
    if [ "$status" = 0 ]; then
        echo "ok: $1"
    else
        echo "FAILED: $1"
        tail -n 6 "$dir/check.out" | awk '{ print "    " $0 }' >&2
        failures=$((failures + 1))
    fi
}

finish() {
    [ "$failures" = 0 ] || fail "$failures checks failed"
}
