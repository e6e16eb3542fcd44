#!/bin/bash
# Runs the projects of beside-compose/*.toml under Compose and under platformd, each on a machine with its own engine, and compares them.
# beside-compose/compare.py describes the steps and the tables. Exits with 77 without root, dockerd, Debian's packages or conda-forge.
#
# Usage: beside-compose.sh [--verbose] [--jobs N] [PROJECT...]
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
if [ "${1:-}" != inside ]; then
    export ARGUMENTS=$*
    install_from_debian "has_programs busybox nft jq /usr/bin/python3" busybox-static nftables jq python3 ||
        not_run "cannot install Debian's packages"
    install_from_conda_forge docker-compose=5 || not_run "cannot install Compose from conda-forge"
    isolate dockerd docker
fi

make_boxes() {
    local root=$dir/box applet common='"Env": ["PATH=/bin", "T_IMAGE=box"], "Cmd": ["serve"]'
    mkdir -p "$root"/{bin,etc,mnt,srv/seed,tmp}
    chmod 1777 "$root/tmp"
    add_programs "$root" "$(command -v busybox)"
    for applet in $(busybox --list); do [ -e "$root/bin/$applet" ] || ln -s "$(command -v busybox)" "$root/bin/$applet"; done
    install tests/peers/full/beside-compose/{serve,entries} "$root/bin"
    printf '%s\n' root:x:0:0::/:/bin/sh app:x:999:999::/srv:/bin/sh >"$root/etc/passwd"
    printf '%s\n' root:x:0: app:x:999: staff:x:50:app >"$root/etc/group"
    echo hello >"$root/srv/seed/index.html"
    chown -R 999:999 "$root/srv/seed"
    ln -s srv/seed "$root/link"
    add_image "$root" box:latest "{$common}"
    add_image "$root" box:volume "{$common"', "Volumes": {"/data": {}}}'
    add_image "$root" box:app "{$common"', "User": "app", "WorkingDir": "/srv", "Entrypoint": ["env", "T_ENTRY=1"], "StopSignal": "SIGHUP"}'
    add_image "$root" box:check "{$common"', "Healthcheck": {"Test": ["CMD", "test", "-e", "/tmp/ready"], "Interval": 2000000000, "Retries": 30}}'
}

unset DOCKER_CONTEXT PLATFORMD_URL "${!COMPOSE_@}"
export DOCKER_CONFIG=$dir/.docker
start_machines 2
export XDG_CONFIG_HOME=$dir/ann/.config
mkdir "$dir/images"
make_boxes | jq --slurp . >"$dir/images/manifest.json"
for number in 1 2; do on "$number" dockerd --default-address-pool base=10.200.0.0/16,size=24 >"$dir/dockerd-$number.out" 2>&1 & done
for number in 1 2; do
    wait_for 90 "Docker answers on machine $number" on "$number" docker version
    tar -C "$dir/images" -c . | quietly on "$number" docker load
done
quietly on 2 env SUDO_UID=1000 SUDO_GID=1000 platformd init --allow parameters,host-volumes=/var/lib/host-path
wait_for 60 "the agent is ready" has_count 1 agents '"status": "ready"'
docker-compose version
read -ra arguments <<<"$ARGUMENTS"
/usr/bin/python3 tests/peers/full/beside-compose/compare.py --dir "$dir" --holders "${holders[@]}" "${arguments[@]}"
