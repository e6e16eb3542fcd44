#!/bin/bash
# Runs the tests of containers, registry.sh and pulls.sh on the Docker of Debian's unstable release, with containerd's image
# store. Its packages are only unpacked, and lie over /usr in a namespace with its own mounts and network.
# Arguments replace these three with one command. ENGINE_PACKAGES names a directory that keeps the packages for the next run.
# Exits with 77 without root, or if the packages cannot be downloaded.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/full/engine.bash
source tests/peers/full/engine.bash

# The script starts again as process 1 of its namespaces, so that nothing outlives it.
if [ $$ != 1 ]; then
    { [ "$UID" = 0 ] && unshare --mount --net true; } || not_run "needs root and its own namespaces"
    # What the scripts need cannot be installed without a network.
    install_from_debian 'has_programs docker-registry htpasswd busybox jq pass gpg docker-credential-pass iptables' docker-registry \
        apache2-utils busybox-static jq pass gnupg golang-docker-credential-helpers iptables || not_run "cannot install a registry"
    export ENGINE_PACKAGES=${ENGINE_PACKAGES:-$dir/engine}
    [ -d "$ENGINE_PACKAGES" ] || unpack_engine || not_run "cannot download Docker from Debian's unstable release"
    PLATFORMD_TEST_BINARY=$(binary_under_test)
    [ $# != 0 ] || CONTAINER_TESTS=$(cargo test --locked -q --workspace --features testkit --test it --no-run --message-format json |
        sed -n 's|.*"executable":"\([^"]*/deps/it-[^"]*\)".*|\1|p')
    export PLATFORMD_TEST_BINARY CONTAINER_TESTS
    unshare --net --pid --mount-proc --kill-child tests/peers/full/containerd-store.sh "$@"
    exit
fi

ip link set lo up
mount -t overlay overlay -o "lowerdir=$ENGINE_PACKAGES/usr:/usr" /usr
# Hides the sockets of the machine's own engine.
mount -t tmpfs tmpfs /run
mkdir "$dir/docker"
mount -t tmpfs tmpfs "$dir/docker"
echo '{"features": {"containerd-snapshotter": true}}' >"$dir/daemon.json"
export DOCKER_HOST=unix:///run/docker.sock
dockerd --config-file "$dir/daemon.json" --data-root "$dir/docker" >"$dir/dockerd.log" 2>&1 &
pids+=($!)
clean_up() {
    kill "${pids[@]}" 2>/dev/null || true
    wait
    umount --lazy "$dir/docker"
    stop
}
trap clean_up EXIT
wait_for 90 "Docker answers" docker version
docker info --format '{{.DriverStatus}}' | grep -q io.containerd.snapshotter || { echo "error: Docker has its old store" >&2; exit 1; }

if [ $# != 0 ]; then
    "$@"
else
    CI=true "$CONTAINER_TESTS" --quiet drivers::docker drivers::pod cluster::check_targets cluster::container_ cluster::docker
    tests/peers/registry.sh
    tests/peers/full/pulls.sh
fi
echo "Docker $(docker version --format '{{.Server.Version}}') with containerd's image store passed"
