#!/bin/bash
# Upgrades a cluster of the previous release one machine at a time, and takes the way back: see rolling_upgrade.py.
# Builds that release from git unless PLATFORMD_PREVIOUS_BINARY names it. Exits with 77 without the history.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=/dev/null
. tests/peers/common.bash
release=a0f98b4
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

command -v python3 >/dev/null || { echo "python3 is not installed (Debian: apt-get install python3)"; exit 77; }
platformd=$(binary_under_test)
previous=${PLATFORMD_PREVIOUS_BINARY:-$target/releases/$release/debug/platformd}
if [ ! -x "$previous" ]; then
    git cat-file -e "$release^{commit}" 2>/dev/null || { echo "the history does not have $release (git fetch --unshallow)"; exit 77; }
    mkdir "${dir:?}/source"
    git archive "$release" | tar -x -C "$dir/source"
    (cd "$dir/source" && CARGO_INCREMENTAL=0 cargo build --locked -q --config 'profile.dev.package."*".opt-level=0' \
        --target-dir "$target/releases/$release")
fi
ports=()
for _ in $(seq 9); do ports+=("$(free_port)"); done
python3 tests/peers/full/rolling_upgrade.py "$previous" "$platformd" "$dir" "${ports[@]}"
