#!/bin/bash
# Times the upgrade of six containers with a health check under platformd, Docker Swarm and Nomad, in turns. Each has a machine
# with its own engine. platformd has its defaults; the others start all new containers at once, check as often as they can, and
# wait for nothing. The time ends when the engine runs six new containers and no old one. Needs root, dockerd and conda-forge.
#
# Usage: PLATFORMD_TEST_BINARY=target/release/platformd [ROUNDS=5] benches/beside-schedulers.sh
set -euo pipefail
: "${PLATFORMD_TEST_BINARY:?name a release build}"
PLATFORMD_TEST_BINARY=$(realpath "$PLATFORMD_TEST_BINARY")
cd "$(dirname "$0")/.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
if [ "${1:-}" != inside ]; then
    install_from_debian "has_programs busybox nft jq" busybox-static nftables jq || not_run "cannot install Debian's packages"
    install_from_conda_forge nomad=1.11 || not_run "cannot install Nomad from conda-forge"
    isolated_script=benches/beside-schedulers.sh isolate dockerd docker
fi

tools=("" platformd Swarm Nomad)
serve='trap exit TERM; echo ok >/index.html; /busybox httpd -f -p 8000 -h / & wait'
start_machines 3
mkdir "$dir/image"
cp "$(command -v busybox)" "$dir/image"
mkdir "$dir/image/bin"
ln -s /busybox "$dir/image/bin/sh"
for number in 1 2 3; do
    on "$number" dockerd >"$dir/dockerd-$number.out" 2>&1 &
    wait_for 90 "Docker answers on machine $number" on "$number" docker version
    for version in 0 1; do
        tar -C "$dir/image" -c . | quietly on "$number" docker import --change "LABEL version=$version" - "web:$version"
    done
done
on 1 platformd dev --data-dir /var/lib/dev --resources 'cpus:8;mem:4096' >"$dir/platformd.log" 2>&1 &
quietly on 2 docker swarm init --advertise-addr 198.51.100.2
cat >"$dir/nomad.hcl" <<'HCL'
# Otherwise it looks for updates, and for the metadata services of clouds.
disable_update_check = true
client {
  options = { "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce,consul,vault" }
}
HCL
echo nobody:x:65534:65534::/:/bin/false >>"$dir/machine-3/etc/passwd"
on 3 nomad agent -dev -config "$dir/nomad.hcl" -log-level warn -network-interface eth0 >"$dir/nomad.log" 2>&1 &
wait_for 60 "platformd is ready" on 1 curl -fsS localhost:8080/ready
wait_for 60 "Nomad is ready" on 3 sh -c 'nomad node status | grep ready'

upgrade_1() {
    jq -n --arg cmd "$serve" --arg image "web:$1" '{$cmd, instances: 6, cpus: 0.1, mem: 32, networks: [{mode: "container/bridge"}],
        container: {docker: {$image}, portMappings: [{containerPort: 8000, hostPort: 0}]}, healthChecks: [{protocol: "MESOS_HTTP"}]}' |
        on 1 curl -fsS -X PUT --json @- localhost:8080/v2/apps/web
}
upgrade_2() {
    if [ "$1" != 0 ]; then
        on 2 docker service update --detach --no-resolve-image --image "web:$1" web
        return
    fi
    on 2 docker service create --detach --no-resolve-image --name web --replicas 6 --update-order start-first --update-parallelism 0 \
        --update-monitor 1ms --health-cmd '/busybox wget -qO- 127.0.0.1:8000' --health-interval 250ms --health-start-period 5s \
        "web:$1" /bin/sh -c "$serve"
}
upgrade_3() {
    jq -n --arg cmd "$serve" --arg image "web:$1" '{Job: {ID: "web", TaskGroups: [{Name: "web", Count: 6,
        Update: {Canary: 6, AutoPromote: true, MaxParallel: 6, MinHealthyTime: 1},
        Networks: [{DynamicPorts: [{Label: "http", To: 8000}]}],
        Services: [{Name: "web", Provider: "nomad", PortLabel: "http", Checks: [{Type: "http", Path: "/", Interval: 1e9, Timeout: 1e9}]}],
        Tasks: [{Name: "web", Driver: "docker", Resources: {CPU: 50, MemoryMB: 32},
            Config: {$image, command: "/bin/sh", args: ["-c", $cmd], ports: ["http"]}}]}]}}' |
        on 3 curl -fsS --json @- localhost:4646/v1/jobs
}
remove_1() { on 1 curl -fsS -X DELETE 'localhost:8080/v2/apps/web?force=true'; }
remove_2() { on 2 docker service rm web; }
remove_3() { on 3 curl -fsS -X DELETE 'localhost:4646/v1/job/web?purge=true'; }
runs_only() { # runs_only MACHINE VERSION COUNT
    curl -fsS --unix-socket "$dir/machine-$1/run/docker.sock" http://docker/containers/json |
        jq -e --arg version "$2" --argjson count "$3" '[.[].Labels.version] == [range($count) | $version]'
}

# Only one tool has containers at a time, because the checks of Swarm keep a core busy.
for round in $(seq "${ROUNDS:-5}"); do
    for turn in 0 1 2; do
        number=$((1 + (round + turn) % 3))
        quietly "upgrade_$number" 0
        wait_for 120 "${tools[number]} runs the old version" runs_only "$number" 0 6
        # Time for the first deployment to become healthy, and to end.
        sleep 4
        start=${EPOCHREALTIME//[.,]/}
        quietly "upgrade_$number" 1
        wait_for 120 "${tools[number]} runs the new version" runs_only "$number" 1 6
        milliseconds=$(((${EPOCHREALTIME//[.,]/} - start) / 1000))
        echo "round $round, ${tools[number]}: $milliseconds ms" >&2
        echo "$milliseconds" >>"$dir/times-$number"
        quietly "remove_$number"
        wait_for 120 "${tools[number]} runs nothing" runs_only "$number" 1 0
        # The tool removes its containers meanwhile.
        sleep 2
    done
done

median() { sort -g "$dir/times-$1" | awk '{ all[NR] = $1 } END { print (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2000 }'; }
echo "| | Seconds | Ratio |"
echo "|---|---|---|"
for number in 1 2 3; do
    awk -v tool="${tools[number]}" -v own="$(median "$number")" -v first="$(median 1)" \
        'BEGIN { printf "| %s | %.1f | %.1f |\n", tool, own, own / first }'
done
