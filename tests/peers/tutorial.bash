# The machines and outside services that docs/tutorial.md assumes, after hosts.bash and backups.bash. The services listen at the
# script's own address.
# shellcheck shell=bash disable=SC2034,SC2154
outside=198.51.100.254
store_address=$outside:9000 chat_address=$outside:9001 acme_address=$outside:14000

install_outside_services() {
    { install_from_debian 'has_programs pebble pebble-challtestsrv openssl' pebble openssl &&
        install_from_conda_forge restic=0.18 && install_from_conda_forge rclone=1; } ||
        not_run "cannot install Pebble, restic and rclone"
}

# The commands m1, m2 and m3 run their argument in a shell on that machine. Everything runs as root, so sudo only names the user.
start_tutorial_machines() {
    local number
    start_hosts 3
    # shellcheck disable=SC2016 # The script expands it.
    printf '%s\n' '#!/bin/sh' 'case $1 in --preserve-env*) shift ;; esac' 'SUDO_UID=1000 SUDO_GID=1000 exec "$@"' >"$dir/bin/sudo"
    for number in 1 2 3; do
        echo "198.51.100.2 shop.example.com site.example.com" >>"$dir/machine-$number/etc/hosts"
        cat >"$dir/bin/m$number" <<SCRIPT
#!/bin/bash
$(declare -p dir holders)
$(declare -f on)
on $number env --chdir "$dir/ann" bash -c "\$1"
SCRIPT
    done
    chmod +x "$dir"/bin/{sudo,m1,m2,m3}
    cp -r examples "$dir/ann"
}

# Pebble validates every name at machine 3. curl trusts what it issues.
start_acme_server() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble -keyout "$dir/pebble.key" \
        -addext "subjectAltName=IP:$outside" -addext basicConstraints=critical,CA:FALSE -out "$dir/pebble.pem" 2>/dev/null
    pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 -http01 '' -https01 '' -tlsalpn01 '' \
        -defaultIPv4 198.51.100.3 -defaultIPv6 '' >"$dir/dns.out" 2>&1 &
    pids+=($!)
    jq -n --arg dir "$dir" --arg address "$acme_address" --arg outside "$outside" '{pebble: {listenAddress: $address, httpPort: 80,
        tlsPort: 443, managementListenAddress: "\($outside):15000", certificate: "\($dir)/pebble.pem", privateKey: "\($dir)/pebble.key"}}' \
        >"$dir/pebble.json"
    PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config "$dir/pebble.json" -dnsserver 127.0.0.1:8053 >"$dir/pebble.out" 2>&1 &
    pids+=($!)
    wait_for 60 "Pebble answers" curl -fsS --cacert "$dir/pebble.pem" "https://$outside:15000/roots/0" -o "$dir/root.pem"
    export CURL_CA_BUNDLE=$dir/root.pem
}

start_chat() {
    touch "$dir/messages"
    /usr/bin/python3 tests/peers/compose/receiver.py "${chat_address%:*}" "${chat_address#*:}" "$dir/messages" 2>"$dir/receiver.out" &
    pids+=($!)
    wait_for 30 "the chat listens" curl -fsS "http://$chat_address/ready"
}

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
follow_on() { on "$1" env --chdir "$2" HOME="$dir/ann" "${tour[@]}" "${@:3}" || fail "$3 differs"; } # NUMBER DIRECTORY PAGE [HOOK]
point_shop_to() { sed -i "/ shop.example.com/s/^[^ ]*/$1/" "$dir"/machine-*/etc/hosts; } # point_shop_to ADDRESS

# A file in the shared home directory carries each token to the next machine.
create_cluster() {
    # shellcheck disable=SC2016 # The shell on the machine expands it.
    tutorial | sed -E -e "/$second_part/,\$d" -e 's/--join master$/& >token/' -e 's/ TOKEN / $(cat token) /' \
        -e "s/^(m[123])[$] (.*)/$ \1 '\2'/" >"$dir/cluster.md"
    "${tour[@]}" "$dir/cluster.md" || fail "the creation of the cluster differs"
    quietly platformd settings set acme-directory "https://$acme_address/dir"
    quietly platformd settings set acme-ca-file "$dir/pebble.pem"
}
