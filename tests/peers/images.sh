#!/bin/bash
# A Compose project with `build` on agents with engines of their own, without a registry: changes, scopes, and a rollback after
# the loss of the agents' images and of the leader. full/images.sh checks more.
# Exits with 77 without root, dockerd or Debian's packages.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/compose/builds.bash
source tests/peers/compose/builds.bash
[ "${1:-}" = inside ] || install_and_isolate_builds tests/peers/images.sh

# shellcheck disable=SC2119 # No machine has containerd's image store.
start_machines_with_engines
start_three_masters
check_builds
check_scopes
check_rollback_after_losses
echo "all checks passed"
