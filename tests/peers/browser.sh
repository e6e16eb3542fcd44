#!/bin/bash
# Uses the web UI in Chromium as a person would: see browser.py. Screenshots are written to target/browser.
# Exits with 77 if Chromium is not installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."

if command -v node >/dev/null; then
    for file in src/api/ui/*.js src/api/ui/views/*.js; do
        node --input-type=module --check <"$file" || { echo "error: $file" >&2; exit 1; }
    done
fi

if ! command -v chromium >/dev/null || ! command -v chromedriver >/dev/null; then
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        install=(apt-get install -y -q --no-install-recommends chromium chromium-driver)
        "${install[@]}" >/dev/null 2>&1 || { apt-get update -q >/dev/null && "${install[@]}" >/dev/null; } || true
    fi
fi
for program in chromium chromedriver python3; do
    if ! command -v "$program" >/dev/null; then
        echo "$program is not installed (Debian: apt-get install chromium chromium-driver python3)"
        exit 77
    fi
done

screenshots=${CARGO_TARGET_DIR:-target}/browser
mkdir -p "$screenshots"
. tests/peers/common.bash
platformd=$(binary_under_test)

http=$(free_port) protected=$(free_port) driver=$(free_port)
"$platformd" dev --data-dir "$dir/dev" --http "127.0.0.1:$http" --cluster 127.0.0.1:0 --agents 3 --runtime process \
    --resources 'cpus:4;mem:4096' --proxy off >"$dir/dev.log" 2>&1 &
pids+=($!)
echo "ann:pass word" >"$dir/credentials"
chmod 600 "$dir/credentials"
"$platformd" master --data-dir "$dir/master" --http "127.0.0.1:$protected" --cluster "127.0.0.1:$(free_port)" \
    --http-credentials "$dir/credentials" >"$dir/master.log" 2>&1 &
pids+=($!)
chromedriver --port="$driver" >"$dir/chromedriver.log" 2>&1 &
pids+=($!)
wait_for 30 "cluster" curl -fsS "http://127.0.0.1:$http/ready"
wait_for 30 "master with credentials" curl -fsS "http://127.0.0.1:$protected/ready"
wait_for 30 "chromedriver" curl -fsS "http://127.0.0.1:$driver/status"

python3 -B tests/peers/browser.py "http://127.0.0.1:$driver" "http://127.0.0.1:$http" \
    "http://ann:pass%20word@127.0.0.1:$protected" "$screenshots"
