#!/bin/bash
# Usage: rolling-upgrade.sh [BINARY]
# Upgrades a cluster of the last release one machine at a time, and takes the way back: see rolling_upgrade.py. Then upgrades
# clusters that run Compose projects: see rolling-upgrade-*.bash. Builds the release from git unless BINARY or
# PLATFORMD_PREVIOUS_BINARY names it. Exits with 77 without the history, or without what the projects need.
set -euo pipefail
release=9b1a8ac4
[ $# -le 1 ] || { echo "usage: $0 [BINARY], where BINARY is built from $release" >&2; exit 2; }
previous=${1:-${PLATFORMD_PREVIOUS_BINARY:-}}
if [ -n "$previous" ]; then
    { [ -f "$previous" ] && [ -x "$previous" ]; } || { echo "error: $previous is not an executable file" >&2; exit 2; }
    previous=$(realpath "$previous")
fi
cd "$(dirname "$0")/../../.."
# shellcheck source=/dev/null
. tests/peers/common.bash
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/releases/$release

command -v python3 >/dev/null || { echo "python3 is not installed (Debian: apt-get install python3)"; exit 77; }
platformd=$(binary_under_test)
previous=${previous:-$target/debug/platformd}
if [ ! -x "$previous" ]; then
    git cat-file -e "$release^{commit}" 2>/dev/null || { echo "the history does not have $release (git fetch --unshallow)"; exit 77; }
    mkdir "${dir:?}/source"
    git archive "$release" | tar -x -C "$dir/source"
    (cd "$dir/source" && CARGO_INCREMENTAL=0 cargo build --locked -q --config 'profile.dev.package."*".opt-level=0' --target-dir "$target")
fi
ports=()
for _ in $(seq 9); do ports+=("$(free_port)"); done
mkdir "$dir/cluster"
python3 tests/peers/full/rolling_upgrade.py "$previous" "$platformd" "$dir/cluster" "${ports[@]}"
for part in project network; do
    PLATFORMD_TEST_BINARY=$platformd PLATFORMD_RELEASE_BINARY=$previous bash "tests/peers/full/rolling-upgrade-$part.bash"
done
