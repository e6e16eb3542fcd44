#!/bin/sh
# Runs as root on each machine: install.sh ADDRESS first|master|agent. All but the first read a join token from standard input.
set -eu
address=$1 role=$2

if [ "$role" = agent ] && [ -d /run/systemd/system ] && ! command -v docker >/dev/null; then
    apt-get update -qq </dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends docker.io apparmor nftables </dev/null >/dev/null
fi
dpkg --install /tmp/platformd.deb </dev/null >/dev/null

# Without --address, all machines would use that of Vagrant's NAT interface.
case $role in
first) platformd init --address "$address" --no-agent ;;
master) platformd join - --address "$address" --master --no-agent ;;
agent) platformd join - --address "$address" ;;
esac

# In a container, docker/start.sh takes the place of systemd.
if [ ! -d /run/systemd/system ]; then
    touch /etc/platformd.installed
    if [ "$role" = agent ]; then port=5051; else port=8080; fi
    timeout 120 sh -c "until curl -fs -o /dev/null 127.0.0.1:$port/ready; do sleep 0.5; done"
fi
