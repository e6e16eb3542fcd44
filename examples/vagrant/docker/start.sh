#!/bin/sh
# The main process of a container: runs sshd and, once install.sh has set the machine up, its master or agent.
keep_running() {
    until [ -e /etc/platformd.installed ] && grep -qx "\[$1\]" /etc/platformd.toml; do sleep 1; done
    while :; do
        platformd --config /etc/platformd.toml "$1"
        sleep 1
    done
}
keep_running master &
keep_running agent &
mkdir -p /run/sshd
exec /usr/sbin/sshd -D
