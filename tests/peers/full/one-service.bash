# A cluster with Docker and a registry, for the scripts that release one Compose service in several images. It follows
# common.bash and registry.bash.
# shellcheck shell=bash disable=SC2154
require sqlite3:sqlite3

trap 'end_processes; remove_containers_and_images; remove_networks; stop' EXIT
remove_networks() {
    docker network ls -q --filter "label=platformd.dir=$dir/dev" | xargs -r docker network rm >/dev/null 2>&1 || true
}
start_registry
images=127.0.0.1:$registry_port/$project
mkdir "$dir/docker"
docker_config "127.0.0.1:$registry_port" >"$dir/docker/config.json"
export DOCKER_CONFIG=$dir/docker
# Only dev has networks of projects without a proxy, which would change the firewall of this machine.
start_dev --runtime=docker
wait_for_agents 1
api /v1/agents | jq -r '.agents[0].id' >"$dir/agent.id"

cp "$(command -v sqlite3)" "$dir/base/bin/"
ldd "$dir/base/bin/sqlite3" | grep -o '/[^ ]*' | xargs cp -L --parents -t "$dir/base"
"$dir/base/bin/busybox" --install "$dir/base/bin"

# image NAME:TAG SCRIPT [INSTRUCTION]: pushes an image that runs SCRIPT.
image() {
    echo "$2" >"$dir/base/start"
    tar -C "$dir/base" -c . | docker import -c 'CMD ["/bin/sh", "/start"]' -c "${3:-ENV PATH=/bin}" - "$images/$1" >/dev/null
    docker push -q "$images/$1" >/dev/null
}

# deploy STATUS NAME:TAG [KEY...]: releases the image as the service NAME/app, with a deadline of 10 s, and with port
# 8080 unless `ports` is set.
deploy() {
    local status=0
    {
        echo "name: ${2%:*}"
        echo "volumes: {data: {}}"
        echo "services:"
        echo "  app:"
        printf '    %s\n' "image: $images/$2" "ports: ${ports:-[8080]}" 'stop_grace_period: 0s' "${@:3}" \
            'x-platformd: {upgradeStrategy: {healthyDeadlineSeconds: 10, minReadySeconds: 1}}'
    } >"$dir/compose.yaml"
    "$binary" deploy "$dir/compose.yaml" --with-registry-auth --timeout 2m >"$dir/deploy.out" 2>&1 || status=$?
    cat "$dir/deploy.out"
    [ "$status" = "$1" ]
}
printed() { grep -F -- "$1" "$dir/deploy.out"; }
task() { api "/v2/apps/$1/app/tasks" | jq -r ".tasks[].${2:-id}"; }
# serves NAME PATH TEXT
serves() { [ "$(curl -fsS -m 2 "http://127.0.0.1:$(task "$1" 'ports[0]')$2")" = "$3" ]; }
