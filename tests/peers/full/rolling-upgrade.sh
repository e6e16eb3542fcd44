#!/bin/bash
# Usage: rolling-upgrade.sh [RELEASE [BINARY]]
# Upgrades a cluster of each earlier release, or only of RELEASE, one machine at a time, and takes the way back: see
# rolling_upgrade.py. From 0.3.0 on, also upgrades one that runs a Compose project: see rolling-upgrade-project.bash. Builds a
# release from git unless BINARY names it, or PLATFORMD_PREVIOUS_BINARY for a0f98b4. Exits with 77 without the history, or
# without what the project needs.
set -euo pipefail
releases=(a0f98b4 b97b1a4 123edd4)
if [ $# -gt 2 ] || { [ $# -gt 0 ] && [[ " ${releases[*]} " != *" $1 "* ]]; }; then
    echo "usage: $0 [RELEASE [BINARY]], where RELEASE is one of: ${releases[*]}" >&2
    exit 2
fi
[ $# = 0 ] || releases=("$1")
given=
if [ $# = 2 ]; then
    { [ -f "$2" ] && [ -x "$2" ]; } || { echo "error: $2 is not an executable file" >&2; exit 2; }
    given=$(realpath "$2")
fi
cd "$(dirname "$0")/../../.."
# shellcheck source=/dev/null
. tests/peers/common.bash
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

command -v python3 >/dev/null || { echo "python3 is not installed (Debian: apt-get install python3)"; exit 77; }
platformd=$(binary_under_test)
for release in "${releases[@]}"; do
    built=$target/releases/$release/debug/platformd
    previous=$given
    [ "$release" != a0f98b4 ] || previous=${previous:-${PLATFORMD_PREVIOUS_BINARY:-}}
    previous=${previous:-$built}
    if [ ! -x "$previous" ]; then
        git cat-file -e "$release^{commit}" 2>/dev/null || { echo "the history does not have $release (git fetch --unshallow)"; exit 77; }
        mkdir "${dir:?}/source-$release"
        git archive "$release" | tar -x -C "$dir/source-$release"
        (cd "$dir/source-$release" && CARGO_INCREMENTAL=0 cargo build --locked -q --config 'profile.dev.package."*".opt-level=0' \
            --target-dir "$target/releases/$release")
    fi
    ports=()
    for _ in $(seq 9); do ports+=("$(free_port)"); done
    mkdir "$dir/$release"
    echo "upgrade from $release"
    python3 tests/peers/full/rolling_upgrade.py "$release" "$previous" "$platformd" "$dir/$release" "${ports[@]}"
    case $release in
    a0f98b4 | b97b1a4) ;; # These have no projects.
    *)
        for part in project network; do
            PLATFORMD_TEST_BINARY=$platformd PLATFORMD_RELEASE_BINARY=$previous bash "tests/peers/full/rolling-upgrade-$part.bash"
        done
        ;;
    esac
done
