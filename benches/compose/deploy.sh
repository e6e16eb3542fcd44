#!/bin/bash
# Times `platformd deploy` and `docker compose up --build --wait` in turns, with an image of 400 MB: without a change, and with a
# changed line. Each tool has a machine with its own engine and BuildKit. Needs what tests/peers/full/images.sh needs, and conda-forge.
#
# Usage: PLATFORMD_TEST_BINARY=target/release/platformd [ROUNDS=3] [CONTAINERD_STORE=true] benches/compose/deploy.sh
set -euo pipefail
: "${PLATFORMD_TEST_BINARY:?name a release build}"
PLATFORMD_TEST_BINARY=$(realpath "$PLATFORMD_TEST_BINARY")
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/full/engine.bash
source tests/peers/full/engine.bash
if [ "${1:-}" != inside ]; then
    export ENGINE_PACKAGES=${ENGINE_PACKAGES:-$dir/engine}
    [ -d "$ENGINE_PACKAGES" ] || unpack_engine || not_run "cannot download Docker from Debian's unstable release"
    install_from_debian "has_programs busybox nft" busybox-static nftables || not_run "cannot install Debian's packages"
    install_from_conda_forge docker-compose=5 || not_run "cannot install Compose from conda-forge"
    isolated_script=benches/compose/deploy.sh isolate docker
fi

unset DOCKER_CONTEXT PLATFORMD_URL "${!COMPOSE_@}"
# With an attestation, each build of Compose would be a new image, and replace the container.
export DOCKER_CONFIG=$dir/.docker BUILDX_NO_DEFAULT_ATTESTATIONS=1
start_machines 2
export XDG_CONFIG_HOME=$dir/ann/.config
mkdir "$dir/base" "$dir/site"
cp "$(command -v busybox)" "$dir/base"
# gzip halves it, which is about what it does to programs.
head -c 200MB /dev/urandom | basenc --base16 --wrap 0 >"$dir/base/data"
for number in 1 2; do
    on "$number" mount -t overlay overlay -o "lowerdir=$ENGINE_PACKAGES/usr:/usr" /usr
    on "$number" dockerd --feature "containerd-snapshotter=${CONTAINERD_STORE:-true}" >"$dir/dockerd-$number.out" 2>&1 &
    wait_for 90 "Docker answers on machine $number" on "$number" docker version
    tar -C "$dir/base" -c . | quietly on "$number" docker import - base
done
quietly on 2 env SUDO_UID=1000 SUDO_GID=1000 platformd init
wait_for 60 "the agent is ready" has_count 1 agents '"status": "ready"'

cd "$dir/site"
printf '%s\n' 'FROM base' 'COPY index.html /srv/' >Dockerfile
cat >compose.yaml <<'YAML'
services:
  web:
    build: .
    command: [/busybox, httpd, -f, -h, /srv]
    init: true
    ports: ["8000:80"]
    healthcheck: {test: [CMD, /busybox, wget, -qO-, 127.0.0.1], interval: 1s}
YAML

milliseconds=()
deploy() { # deploy MACHINE
    local start=${EPOCHREALTIME//[.,]/}
    case $1 in
    1) quietly here_on 1 docker-compose up --build --wait ;;
    2) quietly here_on 2 platformd deploy compose.yaml ;;
    esac
    milliseconds[$1]=$(((${EPOCHREALTIME//[.,]/} - start) / 1000))
    expect "machine $1 serves the page" "$(cat index.html)" curl -fsS --max-time 10 "198.51.100.$1:8000" >/dev/null
}
measure() { # measure CASE ROUND
    deploy $((1 + $2 % 2))
    deploy $((2 - $2 % 2))
    echo "${milliseconds[*]}" >>"$dir/$1"
    echo "round $2, $1: ${milliseconds[*]} ms, load $(cut -d ' ' -f 1 /proc/loadavg)" >&2
}

echo 0 >index.html
measure first 0
for round in $(seq "${ROUNDS:-3}"); do
    measure unchanged "$round"
    echo "$round" >index.html
    measure changed "$round"
done

median() { awk "{ print $2 }" "$dir/$1" | sort -g | awk '{ all[NR] = $1 } END { printf "%.2f", (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2 }'; }
echo "| | Compose, s | platformd, s | Ratio |"
echo "|---|---|---|---|"
for case in unchanged changed; do
    echo "| $case | $(median "$case" "\$1 / 1000") | $(median "$case" "\$2 / 1000") | $(median "$case" "\$2 / \$1") |"
done
