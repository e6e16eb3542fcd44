#!/bin/bash
# The networks of projects on two machines with engines of their own: names, isolation, ufw and `leave`.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)
# shellcheck source=tests/peers/full/machines.bash
source tests/peers/full/machines.bash
if [ "${1:-}" != inside ]; then
    programs=(busybox nft ufw jq)
    install_from_debian "has_programs ${programs[*]}" busybox-static nftables ufw jq || true
    isolate dockerd "${programs[@]}"
fi

start_machines 2
mkdir -p "$dir/image/bin"
cp "$(command -v busybox)" "$dir/image/bin"
{ ldd "$dir/image/bin/busybox" 2>/dev/null || true; } | { grep -o '/[^ ]*' || true; } | xargs -r cp --parents -L -t "$dir/image"
ln -s busybox "$dir/image/bin/sh"
for number in 1 2; do
    on "$number" dockerd --storage-driver vfs >"$dir/dockerd-$number.out" 2>&1 &
    wait_for 90 "Docker answers on machine $number" on "$number" docker version
    tar -C "$dir/image" -c . | on "$number" docker import - web:1 >/dev/null
done
on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init >"$dir/init.out"
on 2 platformd join "$(ann token create --join 2>/dev/null)" >"$dir/join.out"

# Responds with its id on port 80.
app() { # app ID MACHINE NETWORK_MODE [PRIVATE_SERVICE_PORT]
    jq -n --arg id "$1" --arg host "198.51.100.$2" --arg mode "$3" --argjson port "${4:-null}" '{
        id: $id, cpus: 0.1, mem: 16, cmd: "echo \($id) >/index.html; exec busybox httpd -f -p 80 -h /",
        networks: [{mode: $mode}], constraints: [["hostname", "IS", $host]], upgradeStrategy: {minReadySeconds: 1},
        labels: (if $port then {PLATFORMD_0_PRIVATE: "true"} else {} end),
        container: {type: "DOCKER", docker: {image: "web:1"},
            portMappings: [$port | values | {containerPort: 80, hostPort: 0, servicePort: .}]}}'
}
{
    app /shop/web 1 project
    app /shop/db 2 project 15432
    app /blog/web 1 project
    app /blog/db 2 project
    app /plain 1 container/bridge
} | jq -s . >"$dir/apps.json"
ann deploy "$dir/apps.json"

container() { on "$1" docker ps -q --filter "label=platformd.app=$2"; } # container MACHINE APP
fetch() { # fetch MACHINE APP HOST:PORT
    on "$1" docker exec "$(container "$1" "$2")" busybox timeout 3 busybox wget -qO- "http://$3/" 2>/dev/null || echo closed
}
reaches() { [ "$(fetch "${@:2}")" = "$1" ]; }
expect "the shop reaches its own db" /shop/db fetch 1 /shop/web db:80
expect "the blog reaches its own db" /blog/db fetch 1 /blog/web db:80
expect "the other direction" /shop/web fetch 2 /shop/db web:80

db=$(container 2 /shop/db)
host_port=$(on 2 docker port "$db" 80/tcp | sed -n '1s/.*://p')
for target in 198.51.100.1:15432 198.51.100.2:15432 "198.51.100.2:$host_port"; do
    expect "$target accepts its project" /shop/db fetch 1 /shop/web "$target"
    for number in 1 2; do expect "$target accepts machine $number" /shop/db on "$number" curl -fsS -m 3 "$target"; done
    expect "$target is closed to /blog/web" closed fetch 1 /blog/web "$target"
    expect "$target is closed to /blog/db" closed fetch 2 /blog/db "$target"
    expect "$target is closed to /plain" closed fetch 1 /plain "$target"
done
address=$(on 2 docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$db")
expect "a container is closed to other projects" closed fetch 2 /blog/db "$address:80"
on 1 systemctl restart platformd-agent.service
expect "after a restart of the agent, the shop reaches its db" /shop/db fetch 1 /shop/web db:80
expect "and the blog does not" closed fetch 1 /blog/web 198.51.100.2:15432

lists() { { ann status 2>&1 || true; } | grep -qF "$1"; }
cp -a /etc/ufw /etc/default "$dir/machine-2/etc"
on 2 ufw --force enable >/dev/null
expect "ufw blocks the peer port" closed fetch 1 /shop/web db:80
wait_for 60 "status names the peer port" lists "cannot connect to the peer port"
app /wiki/web 2 project >"$dir/wiki.json"
ann deploy "$dir/wiki.json"
wait_for 60 "status names the bridges" lists "ufw allow in on pd-+"
doctor() { on 2 platformd doctor 2>&1 || true; }
rules=$(doctor | sed -n "s/.*fix: run '\(ufw [^']*\)'.*/\1/p")
echo "doctor advises: $rules"
on 2 sh -ec "${rules//CLUSTER_NETWORK/198.51.100.0/24}" >/dev/null
wait_for 30 "machine 1 reaches machine 2" reaches /shop/db 1 /shop/web db:80
expect "doctor's rules for ufw suffice" /shop/web fetch 2 /shop/db web:80
expect "doctor accepts them" 1 count_matching '^ok  *firewall' doctor

on 2 platformd leave --local >"$dir/leave.out"
expect "leave removes the networks" "" on 2 docker network ls -q --filter name=pd-
expect "and the rules" 0 count_matching platformd on 2 nft list tables
