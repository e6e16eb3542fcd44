#!/bin/bash
# Runs the tests of containers with Podman instead of Docker. Podman gets its own storage, socket, mounts and network.
# Arguments replace the filters of the tests, and PODMAN_TESTS names their binary if it is already built.
# Exits with 77 without root, or if a program is missing and cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# Podman gets a new /dev/shm, which would hide the files of this script.
[[ ${TMPDIR:-} != /dev/shm* ]] || unset TMPDIR
. tests/peers/common.bash

# The script starts again as process 1 of its namespaces, so that nothing outlives it.
if [ -z "${PODMAN_TESTS:-}" ] || [ $$ != 1 ]; then
    if [ "$(id -u)" != 0 ] || ! unshare --mount --net true; then
        not_run "Podman needs root and its own namespaces"
    fi
    if ! { command -v catatonit && command -v iptables; } >/dev/null && command -v apt-get >/dev/null; then
        install=(apt-get install -y -q --no-install-recommends catatonit iptables)
        "${install[@]}" >/dev/null 2>&1 || { apt-get update -q >/dev/null && "${install[@]}" >/dev/null; } || true
    fi
    # images.sh installs a Podman that only builds, without the program for networks.
    { has_programs podman && compgen -G '/usr/lib*/podman/netavark' >/dev/null; } || install_from_conda_forge podman=5.8.2 || true
    for program in podman catatonit iptables ip docker; do
        if ! command -v "$program" >/dev/null; then
            not_run "$program is not installed (Debian: apt-get install podman netavark catatonit iptables iproute2 docker.io)"
        fi
    done
    [ -n "${PODMAN_TESTS:-}" ] ||
        PODMAN_TESTS=$(cargo test --locked -q --workspace --features testkit --test it --no-run --message-format json |
            sed -n 's|.*"executable":"\([^"]*/deps/it-[^"]*\)".*|\1|p')
    PLATFORMD_TEST_BINARY=$(binary_under_test)
    export PODMAN_TESTS PLATFORMD_TEST_BINARY
    unshare --net --pid --mount-proc --kill-child tests/peers/full/podman.sh "$@"
    exit
fi

ip link set lo up
# Podman keeps locks and network namespaces here, whatever its settings. This also hides Docker's socket.
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /var/lib
# So that no mount of Podman keeps the directory from being deleted.
mkdir "$dir/storage"
mount -t tmpfs tmpfs "$dir/storage"
prefix=$(dirname "$(dirname "$(command -v podman)")")
export CONTAINERS_CONF=$dir/containers.conf CONTAINERS_STORAGE_CONF=$dir/storage.conf DOCKER_HOST=unix://$dir/podman.sock
cat >"$CONTAINERS_CONF" <<TOML
[containers]
init_path = "$(command -v catatonit)"
log_driver = "k8s-file"
default_ulimits = []
[network]
network_backend = "netavark"
firewall_driver = "iptables"
network_config_dir = "$dir/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
helper_binaries_dir = ["$prefix/lib/podman", "$prefix/libexec/podman"]
TOML
cat >"$CONTAINERS_STORAGE_CONF" <<TOML
[storage]
driver = "vfs"
graphroot = "$dir/storage/graph"
runroot = "$dir/storage/run"
TOML
export HOME=$dir PODMAN_IGNORE_CGROUPSV1_WARNING=1
mkdir -p "$HOME/.config/containers"
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >"$HOME/.config/containers/policy.json"
trap 'podman rm --all --force --time 0 >/dev/null 2>&1 || true; umount --lazy "$dir/storage"; stop' EXIT
# After a kill for memory, conmon leaves a file in the working directory.
env --chdir "$dir" podman system service --time 0 "$DOCKER_HOST" >"$dir/podman.log" 2>&1 &
pids+=($!)
# For the test of an agent without root.
chmod 711 "$dir"
wait_for 60 "Podman answers" docker version
chmod g+rw "$dir/podman.sock"

printf '%s\n' '[agent]' "data-dir = '$dir/agent'" >"$dir/platformd.toml"
start_master
start_agent --runtime=docker --proxy=127.0.0.1 --dns=
wait_for_agents 1
no_projects='*Compose projects do not run on Podman*'
expect_match "the agent says that it runs no projects" "$no_projects" cat "$dir/agent.log"
expect_failure "so does doctor" "$no_projects" "$binary" --config "$dir/platformd.toml" doctor
echo 'services: {web: {image: web.invalid/web}}' >"$dir/compose.yaml"
"$binary" deploy "$dir/compose.yaml" --name shop --detach >/dev/null
is_explained() { "$binary" explain shop/web | grep 'not run on Podman'; }
wait_for 30 "explain says why a project waits" is_explained
kill "${pid_of[agent]}" "${pid_of[master]}"
wait "${pid_of[agent]}" "${pid_of[master]}"
# The proxy ends without its socket.
rm -f "$dir/agent/proxy.sock"
unset PLATFORMD_URL

[ $# != 0 ] || set -- drivers::docker drivers::pod cluster::check_targets cluster::container_
CI=true "$PODMAN_TESTS" --quiet "$@" || { tail -n 20 "$dir/podman.log" >&2; exit 1; }
echo "$(podman --version) passed the tests of containers"
