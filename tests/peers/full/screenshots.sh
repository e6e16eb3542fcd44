#!/bin/bash
# Takes the screenshots of the manual, from three masters and six agents with a few apps: see screenshots.py.
#
# Usage: screenshots.sh [--write]
#   --write   replaces the files in docs/images; otherwise they stay in target/browser/screenshots
set -euo pipefail
cd "$(dirname "$0")/../../.."
if [ "${1:-}" != inside ]; then
    # shellcheck source=tests/peers/common.bash
    source tests/peers/common.bash
    # shellcheck source=tests/peers/full/machines.bash
    source tests/peers/full/machines.bash
    install_from_debian 'has_programs chromium chromedriver python3 pngquant && test -d /usr/share/fonts/opentype/inter' \
        chromium chromium-driver python3 pngquant fonts-inter || not_run "cannot install Debian's packages"
    binary=$(binary_under_test)
    # The images do not depend on the fonts of this machine.
    echo "<fontconfig><dir>/usr/share/fonts/opentype/inter</dir><cachedir>$dir/fonts</cachedir></fontconfig>" >"$dir/fonts.conf"
    FONTCONFIG_FILE=$dir/fonts.conf OPTION=${1:-} isolate chromium
fi

ip link set lo up
unset http_proxy HTTP_PROXY https_proxy HTTPS_PROXY
# shellcheck source=tests/peers/browser.bash
source tests/peers/browser.bash

masters=127.0.0.1:5050,127.0.0.2:5050,127.0.0.3:5050
{ echo 127.0.0.1 localhost && for number in 1 2 3 4 5 6; do echo "127.0.1.$number node-$number"; done; } >"$dir/hosts"
mount --bind "$dir/hosts" /etc/hosts
for number in 1 2 3; do
    "$platformd" master --data-dir "$dir/master-$number" --http "127.0.0.$number:8080" --cluster "127.0.0.$number:5050" \
        --masters "$masters" --dns off >"$dir/master-$number.log" 2>&1 &
    pids+=($!)
done
for number in 1 2 3 4 5 6; do
    "$platformd" agent --data-dir "$dir/agent-$number" --http "127.0.1.$number:5051" --masters "$masters" --hostname "node-$number" \
        --runtime process --dns off --proxy "127.0.1.$number" --ingress-http "127.0.1.$number:80" --ingress-https "127.0.1.$number:443" \
        --attributes "rack:r$(((number + 1) / 2))" --resources "cpus:8;mem:16384;ports:[31${number}00-31${number}99]" \
        >"$dir/agent-$number.log" 2>&1 &
    pids+=($!)
done
wait_for 120 "six agents are ready" eval "'$platformd' status | grep -q ' 6 ready'"

PYTHONPATH=tests/peers python3 -B tests/peers/full/screenshots.py "$driver" http://127.0.0.1:8080 "$screenshots"
# The binary embeds the images, so they are stored with a palette.
pngquant --force --strip --nofs --speed 1 --ext .png 64 "$screenshots"/web-ui{,-upgrade}.png
[ "$OPTION" != --write ] || cp "$screenshots"/web-ui{,-upgrade}.png docs/images
wc -c "$screenshots"/web-ui{,-upgrade}.png
