#!/bin/bash
# The checks of ../systemd-docker.sh. They run as root after each boot of its virtual machine, and end at the first failure.
# shellcheck disable=SC2317,SC2329 # Most functions are called through `check` and `eventually`.
set -u
wait_seconds=180
# shellcheck source=tests/peers/full/systemd/checks.bash
source /test/checks.bash
export HOME=/test

make_image() {
    mkdir -p image/bin && cp /usr/bin/busybox image/bin && ln -s busybox image/bin/sh && tar -C image -c . | docker import - busybox:1
}
cat >compose.yaml <<'YAML'
name: notes
services:
  web:
    image: busybox:1
    command: [busybox, httpd, -f, -h, /data]
    init: true
    mem_limit: 64m
    ports: ["8000:80"]
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, busybox, nc, 127.0.0.1, "80", -e, busybox, "true"], interval: 10s}
  client:
    image: busybox:1
    command: [busybox, sleep, "86400"]
    init: true
    depends_on: {web: {condition: service_healthy}}
volumes:
  data:
YAML
prints() { # prints EXPECTED COMMAND...
    local printed
    printed=$("${@:2}") && is "$printed" "$1"
}
write_note() { platformd exec notes/web -- sh -c "echo $1 >/data/note"; }
serves() { prints "$1" curl -fsS --max-time 10 198.51.100.1:8000/note; }
client_reads() { prints "$1" platformd exec notes/client -- busybox wget -qO- http://web/note; }
is_healthy() { curl -fsS -u "$(</etc/platformd/credentials)" 127.0.0.1:8080/v2/apps/notes/web | grep '"tasksHealthy":1'; }
running_apps() { docker ps --format '{{.Label "platformd.app"}}' | sort | xargs; }
has_no_table() { nft list tables >listed && ! grep platformd listed; }
has_no_process() { ! pgrep -a platformd; }

before_reboot() {
    echo "$(systemctl --version | sed -n 1p), Linux $(uname -r), Docker $(docker version --format '{{.Server.Version}}')"
    check "Docker uses cgroup v2 through systemd" prints '2 systemd' docker info --format '{{.CgroupVersion}} {{.CgroupDriver}}'
    check "an image is made" make_image
    check "the package is installed" install_package 1
    check "init creates a cluster" platformd init --allow exec
    check "a project is deployed" platformd deploy compose.yaml
    check "its service has its limit" prints $((64 << 20)) platformd exec notes/web -- busybox cat /sys/fs/cgroup/memory.max
    check "it writes to its volume" write_note first
    check "its published port answers" serves first
    check "another service reaches it by name" client_reads first
    mkdir /backups
    check "backups are turned on" platformd volumes backup-to /backups
    check "the volume is backed up" platformd volumes backup
    check "the service writes after the pause" write_note second
    check "doctor finds no problem" has_no_problem
}

after_reboot() {
    check "the service is back with its data" eventually serves second
    check "the other service reaches it again" eventually client_reads second
    check "its health check passes" eventually is_healthy
    check "each service runs once" prints '/notes/client /notes/web' running_apps
    check "doctor finds no problem" has_no_problem
    check "the backup is restored" platformd volumes recover notes --yes
    check "the service has the data of the backup" eventually serves first
    check "the machine leaves" platformd leave --local
    check "master and agent are stopped" is_inactive
    check "they do not start at boot" is "$(systemctl is-enabled platformd-master platformd-agent | xargs)" 'disabled disabled'
    check "no process is left" eventually has_no_process
    check "no container is left" prints '' docker ps --all --quiet
    check "no network is left" prints '' docker network ls --quiet --filter type=custom
    check "no firewall table is left" has_no_table
    check "no cgroup is left" prints '' find /sys/fs/cgroup -name '*platformd*'
    check "the volume stays" grep -rx --include=note first /var/lib/platformd
}

check "Docker answers" eventually docker version
if [ -e rebooted ]; then
    after_reboot
    finish
fi
before_reboot
touch rebooted
# An orderly reboot at the end of this unit, which would otherwise cut the power.
mkdir -p /run/systemd/system/checks.service.d
printf '%s\n' '[Unit]' SuccessAction=reboot >/run/systemd/system/checks.service.d/reboot.conf
check "a reboot follows" systemctl daemon-reload
finish
