#!/bin/bash
# Gives a master the files of a week of 1,000 apps, and reports its memory before and after it has served their graphs.
#
# Usage: PLATFORMD_TEST_BINARY=target/release/platformd benches/usage-week.sh
set -euo pipefail
: "${PLATFORMD_TEST_BINARY:?name a release build}"
PLATFORMD_TEST_BINARY=$(realpath "$PLATFORMD_TEST_BINARY")
cd "$(dirname "$0")/.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash

memory() { awk '/^VmRSS/ { print int($2 / 1024) " MiB" }' "/proc/${pid_of[master]}/status"; }
is_deployed() { [ "$(curl -fsS "$PLATFORMD_URL/v2/deployments")" = '[]' ]; }

start_master
jq -n '[range(1000) | {id: "/all/app\(.)", cmd: "true", instances: 0, portDefinitions: []}]' |
    curl -fsS -o /dev/null -X PUT -H 'Content-Type: application/json' --data-binary @- "$PLATFORMD_URL/v2/apps"
wait_for 60 "the apps exist" is_deployed
echo "without the week: $(memory)"
mkdir "$dir/master/usage"
# The format is that of src/master/measurements/week.rs.
python3 - "$dir/master/usage" <<'SCRIPT'
import hashlib, pathlib, struct, sys, time
keys = sorted(int.from_bytes(hashlib.sha256(f"/all/app{n}".encode()).digest()[:8], "little") for n in range(1000))
records = b"".join(struct.pack("<11Q", key, *[60] * 10) for key in keys)
for age in range(1008):
    pathlib.Path(sys.argv[1], str(int(time.time()) // 600 - age)).write_bytes(records)
SCRIPT
for query in app=/all/app7 group=/all; do
    for _ in $(seq 20); do
        seconds=$(curl -fsS -o "$dir/week.json" -w '%{time_total}' "$PLATFORMD_URL/v1/usage/history?range=week&$query")
    done
    echo "$query: $(jq '.points | length' "$dir/week.json") points in $seconds s"
done
echo "with the week: $(memory), and $(du -sm "$dir/master/usage" | cut -f 1) MiB on the disk"
