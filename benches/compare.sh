#!/bin/bash
# Builds a benchmark at two commits and runs both in turns, so that other load on the machine affects both.
# Usage: [ROUNDS=2] benches/compare.sh BEFORE AFTER BENCHMARK [ARGUMENT...]
# The builds stay in target/compare. ROUNDS=0 only builds.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ $# -lt 3 ]; then
    echo "usage: benches/compare.sh BEFORE AFTER BENCHMARK [ARGUMENT...], such as a0f98b4 HEAD upgrades --quick" >&2
    exit 2
fi
before=$(git rev-parse --short=7 --verify "$1^{commit}")
after=$(git rev-parse --short=7 --verify "$2^{commit}")
benchmark=$3
shift 3
builds=$(realpath -m "${CARGO_TARGET_DIR:-target}/compare")
unset CARGO_TARGET_DIR

bench() { # bench COMMIT ARGUMENT...
    (cd "$builds/$1" && PLATFORMD_COMMIT=$1 cargo bench --locked -q --bench "$benchmark" "${@:2}")
}

for commit in "$before" "$after"; do
    if [ ! -d "$builds/$commit" ]; then
        mkdir -p "$builds/$commit"
        git archive "$commit" | tar -x --touch -C "$builds/$commit"
        # Most dependencies are the same.
        [ ! -d "$builds/$before/target" ] || cp -a "$builds/$before/target" "$builds/$commit/"
    fi
    bench "$commit" --no-run
done

for round in $(seq "${ROUNDS:-2}"); do
    if ((round % 2)); then order=("$before" "$after"); else order=("$after" "$before"); fi
    for commit in "${order[@]}"; do
        printf '\n## %s, round %s\n\n' "$commit" "$round"
        bench "$commit" -- "$@"
    done
done
