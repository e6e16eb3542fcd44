#!/bin/bash
# Runs the commands of docs/tutorial.md, and the Compose example of README.md, on three machines with Docker engines of their own.
#
# It cannot run step 1, the installation of the package, because the machines share /usr: full/package.sh and full/systemd.sh cover
# that. Nor does it run `doctor`, whose findings depend on this host. A script stands in for systemd, Pebble for Let's Encrypt, rclone
# for S3, receiver.py for the chat, and images of Debian's programs for the public ones.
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
tour=(/usr/bin/python3 "$PWD/tests/peers/full/shop/tour.py")
# The first command that has no machine in its prompt follows this text.
second_part='^Run all further commands on'

tutorial() {
    sed -e 's/10\.0\.0\./198.51.100./g' -e "s|https://s3.example|http://$store_address|" \
        -e "s|https://chat.example.com|http://$chat_address|" docs/tutorial.md
}
# Prints the content of the first fenced block of a page that has TEXT, and fails if there is none.
block_of() { # block_of PAGE LANGUAGE TEXT
    awk -v fence="\`\`\`$2" -v text="$3" '
        $0 == fence { inside = 1; block = ""; next }
        inside && $0 == "```" { inside = 0; if (index(block, text)) { printf "%s", block; found = 1; exit } }
        inside { block = block $0 "\n" }
        END { exit !found }' "$1" || fail "$1 has no $2 block with '$3'"
}
follow_on_first_machine() { on 1 env --chdir "$1" HOME="$dir/ann" "${tour[@]}" "${@:2}" || fail "$2 differs"; } # DIRECTORY PAGE [HOOK]

# A file in the shared home directory carries each token to the next machine.
create_cluster() {
    # shellcheck disable=SC2016 # The shell on the machine expands it.
    tutorial | sed -E -e "/$second_part/,\$d" -e 's/--join master$/& >token/' -e 's/ TOKEN / $(cat token) /' \
        -e "s/^(m[123])[$] (.*)/$ \1 '\2'/" >"$dir/cluster.md"
    "${tour[@]}" "$dir/cluster.md" || fail "the creation of the cluster differs"
    quietly platformd settings set acme-directory "https://$acme_address/dir"
    quietly platformd settings set acme-ca-file "$dir/pebble.pem"
}

run_shop() {
    local number
    block_of docs/tutorial.md yaml shop.example.com >"$dir/ann/examples/compose/compose.override.yaml"
    write_credentials "$dir/ann/s3.env"
    tutorial | sed -n "/$second_part/,\$p" >"$dir/shop.md"
    # A reader is slower than the rollback, which blocks the next deployment while it runs.
    follow_on_first_machine "$dir/ann" "$dir/shop.md" \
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
    DB_PASSWORD=only-for-this-example follow_on_first_machine "$dir/ann/examples/build" "$dir/readme.md"
}

start_tutorial_machines
start_acme_server
start_chat
start_store
create_cluster
run_shop
run_readme
echo "all checks passed"
