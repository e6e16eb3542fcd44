#!/bin/bash
# Plants a slow path, a kill for memory and a filling disk in a project. After two releases and a restart of all masters, the command
# line and Chromium each find the three, and Chromium rolls back. Screenshots go to target/browser/last-night.
# With HOLD=FILE, the cluster is left alone before the checks for as long as that file exists.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
# shellcheck source=tests/peers/compose/bank.bash
source tests/peers/compose/bank.bash
if [ "${1:-}" != inside ]; then
    install_from_debian 'has_programs chromium chromedriver' chromium chromium-driver || not_run "cannot install Chromium"
    install_backup_programs
    install_and_isolate tests/peers/full/last-night.sh
fi

master=https://198.51.100.1:8443 authority=$dir/machine-1/lib/platformd/master/ca.pem
is_whole() { has_count 3 agents '"status": "ready"' && has_count 3 members '"isReachable": true'; }
deploy() { (cd "$dir/shop" && TAG=$1 GREETING=$2 quietly platformd deploy compose.yaml --message "$2"); }
visit() { curl --silent --max-time 60 --header 'Host: shop.example' "${@:2}" "http://198.51.100.2$1"; }
says() { local text && text=$(platformd "${@:2}") && grep -e "$1" <<<"$text"; } # says PATTERN ARGUMENT...
api() { curl --fail --silent --cacert "$authority" --oauth2-bearer "$1" "$master$2"; } # api TOKEN PATH
has_slow_point() { api "$token" '/v1/usage/history?group=/shop&range=week' | jq -e 'any(.points[]; .p99Millis > 1000)'; }

unset PLATFORMD_DISK_WARNING
start_hosts 3
quietly on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init
for number in 2 3; do quietly on "$number" platformd join "$(platformd token create --join master 2>/dev/null)" --master; done
wait_for 60 "three machines have joined" is_whole
for number in 1 2 3; do on "$number" mount --mkdir -t tmpfs -o size=400m none /var/lib/platformd/agent/volumes; done
token=$(platformd token create browser --role admin 2>/dev/null)
cp -r tests/peers/full/last-night "$dir/shop"
deploy 3.12 monday
quietly platformd job schedule shop.report "$rare_schedule" --like shop/web -- true
start_backups
quietly platformd volumes backup

for _ in 1 2 3; do quietly visit '/search?card=4111'; done
quietly visit /export --request POST
wait_for 60 "the site is back" visit / --fail
wait_for 120 "the slow requests are in the week" has_slow_point
deploy 3.12 tuesday
deploy 3.13 wednesday
quietly visit /upload --fail
for number in 1 2 3; do on "$number" systemctl stop platformd-master.service; done
for number in 1 2 3; do on "$number" systemctl start platformd-master.service; done
wait_for 120 "the masters are back" is_whole
port=$(free_port)
chromedriver --port="$port" >"$dir/chromedriver.out" 2>&1 &
pids+=($!)
echo "planted; the files are in $dir, and chromedriver has port $port"
while [ -e "${HOLD:-}" ]; do sleep 1; done

says 'GET /search 200 [0-9]\{4,\}ms' logs shop --requests --since 1h
says 'POST /export 502' logs shop --requests --since 1h
says 'loading all orders' logs shop --since 1h --grep orders
says 'mem_limit' events shop --kind failure
wait_for 60 "the disk is named" says 'MiB in volume .* of /shop' status
says 'MiB in volume' status
expect_match "doctor sees the disk of volumes" "*MiB are free for */agent/volumes*" on 1 sh -c 'platformd doctor || true'

viewer=$(platformd token create viewer --role viewer --scope /shop 2>/dev/null)
deployer=$(platformd token create deployer --role deployer --scope /shop 2>/dev/null)
stranger=$(platformd token create stranger --role deployer --scope /shop/other 2>/dev/null)
PLATFORMD_TOKEN=$viewer expect_failure "a viewer reads no requests" "*deployer*" platformd logs shop/web --requests
expect_match "a deployer does" "*/search*" api "$deployer" /v1/apps/shop/requests
quietly platformd run --name shop/other/idle busybox:latest -- sleep 1000
for path in /v1/apps/shop/requests '/v1/apps/shop/logs?grep=.' /v1/status /v1/usage/machines '/v1/usage/history?group=/shop&range=day'; do
    answer=$(api "$stranger" "$path")
    [[ ! $answer =~ search|orders|/shop/web|shop\.instance|of\ /shop ]] || fail "another scope reads $path: $answer"
done

screenshots=${CARGO_TARGET_DIR:-target}/browser/last-night
mkdir -p "$screenshots"
TOKEN=$token python3 -B tests/peers/browser_project.py "http://127.0.0.1:$port" "$master" "$screenshots"
expect "the rollback serves" tuesday visit /
echo "all checks passed"
