#!/bin/bash
# Part of rolling-upgrade.sh. One project runs on agents of this version and of the release PLATFORMD_RELEASE_BINARY.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/full/network/fixture.bash
source tests/peers/full/network/fixture.bash
[ "${1:-}" = inside ] || install_and_isolate tests/peers/full/rolling-upgrade-network.bash

use_binary() { # use_binary MACHINE FILE
    sed -i "s|^ExecStart=[^ ]*|ExecStart=$2|" "$dir/machine-$1/etc/systemd/system/platformd-agent.service"
    on "$1" systemctl restart platformd-agent.service
}
has_agents() { has_count "$1" agents "\"version\": \"$("$2" --version | awk '{ print $2 }')"; } # has_agents COUNT FILE

start_hosts 2
on 1 sysctl -qw net.bridge.bridge-nf-call-iptables=0
start_cluster
for number in 1 2; do use_binary "$number" "${PLATFORMD_RELEASE_BINARY:?}"; done
wait_for 60 "both agents run the release" has_agents 2 "$PLATFORMD_RELEASE_BINARY"
deploy 1
own=$(address 1 /net/client1)
await "the release connects containers directly" "$own" client 1 ask my_api peer

start_load
use_binary 1 "$binary"
wait_for 60 "one agent is new" has_agents 1 "$binary"
await "the new agent connects the same containers directly" "$own" client 1 ask my_api peer
expect "it reaches the release's host" two client 1 ask client2
expect "also by a host name" two client 1 ask "$(inside 2 /net/client2 busybox hostname)"
deploy 2
check_load "an upgrade of the agent and of the servers" "1 2"

use_binary 1 "$PLATFORMD_RELEASE_BINARY"
wait_for 60 "both agents run the release again" has_agents 2 "$PLATFORMD_RELEASE_BINARY"
await "after a downgrade, the release connects them directly" "$own" client 1 ask my_api peer
