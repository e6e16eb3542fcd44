#!/bin/bash
# Usage: distant-masters.sh [ROUND_TRIP_MS:SYNC_MS...]
# Three masters whose packets are delayed, or whose disks are slow, in a network of their own: see distant_masters.py.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash

for program in ip python3 cc; do
    command -v "$program" >/dev/null || not_run "$program is missing"
done
unshare --net ip tuntap add slow mode tun 2>/dev/null || not_run "cannot create a network namespace with a TUN device"
binary=$(binary_under_test)
cc -shared -fPIC -o "$dir/slow_sync.so" tests/it/slow_sync.c
[ $# -gt 0 ] || set -- 2:0 30:0 100:0 200:0 2:300 200:300
unshare --net --pid --fork --kill-child --mount-proc python3 tests/peers/full/distant_masters.py "$binary" "$dir" "$@"
