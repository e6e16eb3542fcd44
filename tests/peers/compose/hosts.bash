# For scripts that run Compose projects on machines with Docker engines of their own, after common.bash.
# shellcheck shell=bash disable=SC2154
binary=$(binary_under_test)
# shellcheck source=tests/peers/full/machines.bash
source tests/peers/full/machines.bash
# shellcheck source=tests/peers/compose/images.bash
source tests/peers/compose/images.bash

# Installs Compose and the programs of the images, and runs SCRIPT again in namespaces of its own.
install_and_isolate() { # install_and_isolate SCRIPT
    local programs=(busybox nft jq tcpdump setpriv redis-server redis-benchmark /usr/bin/python3)
    install_from_debian "has_programs ${programs[*]} && ls /usr/lib/postgresql/*/bin/initdb" busybox-static nftables jq tcpdump \
        util-linux redis-server redis-tools python3 postgresql || not_run "cannot install Debian's packages"
    install_from_conda_forge docker-compose=5 || not_run "cannot install Compose from conda-forge"
    isolated_script=$1 isolate dockerd docker
}

start_hosts() { # start_hosts COUNT: machines whose engines have the images
    local number
    unset TAG POSTGRES_TAG WEB_PORT DB_PASSWORD DOCKER_CONTEXT PLATFORMD_URL "${!COMPOSE_@}"
    export DOCKER_CONFIG=$dir/.docker
    start_machines "$1"
    export XDG_CONFIG_HOME=$dir/ann/.config
    for number in $(seq "$1"); do on "$number" dockerd >"$dir/dockerd-$number.out" 2>&1 & done
    for number in $(seq "$1"); do wait_for 90 "Docker answers on machine $number" on "$number" docker version; done
    # shellcheck disable=SC2046
    load_images $(seq "$1")
}

# Machine 1 gets a master, and machines 1 and 2 get agents. `platformd` then has the login of an admin.
start_cluster() {
    quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init --allow exec
    quietly on 2 platformd join "$(platformd token create --join 2>/dev/null)" --allow exec
    wait_for 60 "two agents are ready" has_count 2 agents '"status": "ready"'
}

# Entering a machine resets the working directory.
here_on() { on "$1" env --chdir "$PWD" "${@:2}"; } # here_on NUMBER COMMAND...
# Shows the output of the command only if it fails.
quietly() {
    local output=$dir/command-$BASHPID.out
    "$@" >"$output" 2>&1 || fail "'$*' failed: $(cat "$output")"
}
container() { on "$1" docker ps --quiet --filter "label=platformd.app=$2"; } # container NUMBER APP
