#!/bin/bash
# Runs the commands of docs/tutorial.md, and the Compose example of README.md, on three machines with Docker engines of their own.
#
# It cannot run step 1, the installation of the package, because the machines share /usr: full/package.sh and full/systemd.sh cover
# that. Nor does it run `doctor`, whose findings depend on this host. A script stands in for systemd, Pebble for Let's Encrypt, rclone
# for S3, receiver.py for the chat, and images of Debian's programs for the public ones. The lost machine stays off;
# full/dead-machine.sh lets one return.
# Exits with 77 without root, dockerd, Debian's packages or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=tests/peers/compose/hosts.bash
source tests/peers/compose/hosts.bash
# shellcheck source=tests/peers/backups.bash
source tests/peers/backups.bash
# shellcheck source=tests/peers/tutorial.bash
source tests/peers/tutorial.bash
if [ "${1:-}" != inside ]; then
    install_outside_services
    install_and_isolate tests/peers/tutorial.sh
fi
last_step='^## 9[.] '

run_shop() {
    local number
    block_of docs/tutorial.md yaml shop.example.com >"$dir/ann/examples/compose/compose.override.yaml"
    write_credentials "$dir/ann/s3.env"
    tutorial | sed -n "/$second_part/,/$last_step/p" >"$dir/shop.md"
    # A reader is slower than the rollback, which blocks the next deployment while it runs.
    follow_on 1 "$dir/ann" "$dir/shop.md" \
        "platformd logs --previous shop/web=timeout 60 sh -c 'while platformd status | grep -q \"deployment running\"; do sleep 0.2; done'"
    for number in 1 2 3; do expect "machine $number runs one instance" 1 count_lines container "$number" /shop/web; done
    wait_for 60 "the chat hears of the rollback" grep -q "No module named 'oss'" "$dir/messages"
    echo "ok: the chat has the reason of the rollback"
    expect "plain HTTP is redirected" https://shop.example.com/ on 1 curl -s -o /dev/null -w '%{redirect_url}' http://shop.example.com
}

# The README's commands after init and join, with the Dockerfile of examples/build.
run_readme() {
    block_of README.md yaml site.example.com >"$dir/ann/examples/build/compose.yaml"
    {
        echo '```console'
        block_of README.md console site.example.com | sed -E -e '/^m[123][$] /d' -e 's/^[$] (.*CMD .*platformd deploy [.]).*/$ ! { \1; }/'
        echo '```'
    } >"$dir/readme.md"
    DB_PASSWORD=only-for-this-example follow_on 1 "$dir/ann/examples/build" "$dir/readme.md"
}

# The scheduler chooses the machine of the database. The commands run on another one, to which the shop's name then points.
lose_machine() {
    local dead survivor started_at=$SECONDS
    dead=$(volume shop '.hostname[-1:]')
    survivor=$((dead % 3 + 1))
    tutorial | sed -n "/$last_step/,\$p" | sed -e "s/198.51.100.3/198.51.100.$dead/g" -e "s/\bm3\b/m$dead/g" >"$dir/loss.md"
    sed '/^Cut the power/,$d' "$dir/loss.md" >"$dir/before-loss.md"
    sed -n '/^Cut the power/,$p' "$dir/loss.md" >"$dir/after-loss.md"
    follow_on 1 "$dir/ann" "$dir/before-loss.md"
    ip link set "port$dead" down
    disown "${holders[dead]}"
    kill -9 "${holders[dead]}"
    point_shop_to "198.51.100.$survivor"
    wait_for 120 "status names the volume" has_problem volume_unavailable
    follow_on "$survivor" "$dir/ann" "$dir/after-loss.md"
    echo "ok: the loss of machine $dead and the recovery took $((SECONDS - started_at)) s"
}

start_tutorial_machines
start_acme_server
start_chat
start_store
create_cluster
run_shop
run_readme
lose_machine
echo "all checks passed"
