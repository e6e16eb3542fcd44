#!/bin/bash
# What rented servers have: sshd, ufw, IPv6, a NAT and a load balancer. Machine 1 is a master, 2 is an agent, and the script
# itself is a visitor from outside.
#
# ONLY names the parts to run, of: ports ipv6 nat balancer ufw.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)
# shellcheck source=tests/peers/full/machines.bash
source tests/peers/full/machines.bash
if [ "${1:-}" != inside ]; then
    programs=(busybox nft ufw jq ssh-keygen ssh-keyscan /usr/bin/python3)
    install_from_debian "has_programs ${programs[*]} && dpkg -s libwrap0" busybox-static nftables ufw jq openssh-client python3 libwrap0 || true
    [ -e /proc/net/if_inet6 ] || not_run "the kernel has no IPv6"
    # Only unpacked, since its package would start a server on this machine.
    has_programs sshd || (cd "$dir" && apt-get download -qq openssh-server 2>/dev/null && dpkg -x openssh-server*.deb .) || true
    PATH=$PATH:$dir/usr/sbin
    isolate sshd "${programs[@]}"
fi

umount --recursive --lazy /sys/fs/cgroup 2>/dev/null || true
start_machines 2
ip address add 2001:db8::fe/64 dev hub nodad
for number in 1 2; do on "$number" ip address add "2001:db8::$number/64" dev eth0 nodad; done
mkdir "$dir/site" "$dir/machine-2/run/sshd"
echo hello >"$dir/site/index.html"
echo sshd:x:100:65534::/run/sshd:/bin/false >>"$dir/machine-2/etc/passwd"
ssh-keygen -q -t ed25519 -N '' -f "$dir/host-key"

has_ssh() { [ -n "$(ssh-keyscan -T 2 -t ed25519 -p "$1" 198.51.100.2)" ]; }
start_sshd() {
    on 2 "$(command -v sshd)" -f /dev/null -h "$dir/host-key" -p "$1"
    wait_for 20 "sshd answers on port $1" has_ssh "$1"
}
stop_sshd() { kill_listener 2 22 TERM && wait_for 10 "sshd has ended" test ! -e "$dir/machine-2/run/sshd.pid"; }
kill_listener() { # kill_listener NUMBER PORT SIGNAL
    on "$1" kill "-$3" "$(on "$1" ss -Hltnp "sport = $2" | sed -n '1s/.*pid=\([0-9]*\).*/\1/p')"
}
service() { on "$1" systemctl "$2" "platformd-$3.service"; } # service NUMBER ACTION ROLE
# Ends the servers and the proxy of a machine.
power_off() {
    service "$1" stop agent
    service "$1" stop master
    kill_listener "$1" 80 KILL
}
get() { curl -fsS --max-time 3 "${@:2}" "http://$1/"; }
status_of() { curl -s --max-time 3 -o /dev/null -w '%{http_code}' "${@:2}" "http://$1"; }
answers() { [ "$(status_of "${@:2}")" = "$1" ]; } # answers STATUS ADDRESS/PATH [FLAG...]
prints() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }
doctor() { on "$1" env "XDG_CONFIG_HOME=$dir/ann/.config" platformd doctor || true; }
# An app on machine 1 that serves the site on each of its ports, over both families.
deploy() { # deploy NAME PORTS [LABELS [FLAG...]]
    jq -n --arg id "$1" --argjson ports "[$2]" --argjson labels "{${3:-}}" --arg site "$dir/site" '{id: $id, cpus: 0.01, mem: 16,
        cmd: "for port in $(echo $PORTS | tr , \" \"); do busybox httpd -f -p $port -h \($site) & done; wait", labels: $labels,
        portDefinitions: $ports | map({port: .}), constraints: [["hostname", "IS", "198.51.100.1"]]}' | ann deploy - "${@:4}"
}

start_sshd 22
on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init >/dev/null
on 2 platformd join "$(ann token create --join 2>/dev/null)" >/dev/null
deploy open 3000,18000 >/dev/null
deploy office 0 '"PLATFORMD_0_HOST": "office.test", "PLATFORMD_0_ALLOW_FROM": "203.0.113.9"' >/dev/null

check_ports() {
    on 2 busybox httpd -p 3001 -h /run
    deploy greedy 22,5050,5051,8080,8443 >"$dir/greedy.out" 2>&1
    expect "machines that do not need a port serve it" $'hello\nhello' eval 'get 198.51.100.1:22; get 198.51.100.2:5050'
    for number in 1 2; do
        wait_for 40 "machine $number has stored the routes" grep -qsa /greedy "$dir/machine-$number/lib/platformd/agent/traffic.copy"
    done
    # After a reboot, the proxy may start first, and has no leader.
    stop_sshd
    for number in 1 2; do power_off "$number"; done
    for number in 1 2; do
        service "$number" start agent
        wait_for 30 "machine $number serves its stored routes" get "198.51.100.$number:18000"
    done
    expect "the proxy leaves the master's ports free" "" on 1 ss -Hltn '( sport = 5050 or sport = 8080 or sport = 8443 )'
    expect "and that of sshd" "" on 2 ss -Hltn 'sport = 22'
    start_sshd 22
    service 1 start master
    wait_for 60 "status says why a port is closed" prints "port is reserved for sshd" ann status
    wait_for 30 "the agent's own port is reserved" prints "port is reserved for the agent" ann status
    expect_match "deploy has warned" '*TCP port 5050 stays closed on m1 (198.51.100.1), where the master needs it*' cat "$dir/greedy.out"

    stop_sshd
    start_sshd 10001
    wait_for 30 "the app gets port 22 once sshd has moved" get 198.51.100.2:22
    ann delete greedy >/dev/null
    echo 'services: {admin: {image: pgadmin.invalid/pgadmin, ports: ["5050:80"]}}' >"$dir/compose.yaml"
    expect_match "a project gets another port" '*needs port 5050, so the service gets another one*' \
        eval "ann deploy $dir/compose.yaml --name tools --dry-run || true"

    wait_for 30 "a dry run names a held port" prints "another program has TCP port 3001 on m2 (198.51.100.2)" deploy late 3001 '' --dry-run
    expect_match "and so does the deployment" '*another program has TCP port 3001*' deploy late 3001
    kill_listener 2 3001 TERM
    wait_for 30 "that port is tried again" get 198.51.100.2:3001
    expect_match "the port of sshd is not assigned" '*localhost:10002*' deploy assigned 0
}

ask_udp() {
    /usr/bin/python3 -c 'import socket, sys
s = socket.socket(socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET, socket.SOCK_DGRAM)
s.settimeout(2); s.connect((sys.argv[1], 3005)); s.send(b"ping"); print(s.recv(9).decode())' "$1"
}
check_ipv6() {
    local v4=198.51.100.1 v6='[2001:db8::1]' host host_port
    deploy mixed 3002,3003,3004 '"PLATFORMD_0_HOST": "site.test", "PLATFORMD_0_PRIVATE": "true",
        "PLATFORMD_1_MODE": "http", "PLATFORMD_1_ALLOW_FROM": "198.51.100.254", "PLATFORMD_2_ALLOW_FROM": "2001:db8::fe"' >/dev/null
    printf '%s\n' 'import os, socket' 's = socket.socket(type=socket.SOCK_DGRAM)' 's.bind(("", int(os.environ["PORT0"])))' \
        'while True: s.sendto(*s.recvfrom(9))' >"$dir/echo.py"
    ann deploy - >/dev/null <<<'{"id": "echo", "cmd": "exec /usr/bin/python3 '"$dir"'/echo.py", "cpus": 0.01, "mem": 32,
        "portDefinitions": [{"port": 3005, "protocol": "udp"}], "labels": {"PLATFORMD_0_MODE": "udp"}}'
    host_port=$(on 1 curl -fsS -u "$(cat "$dir/machine-1/etc/platformd/credentials")" 127.0.0.1:8080/v2/apps/open | jq '.app.tasks[0].ports[0]')
    for host in "$v4" "$v6"; do
        expect "$host serves a published port" hello get "$host:3000"
        wait_for 20 "$host serves UDP" ask_udp "${host//[][]/}"
        expect "$host serves host names" hello get "$host" -H 'Host: site.test'
        expect "$host serves HTTPS" hello curl -fsSk "https://$host/" -H 'Host: site.test'
        expect "$host serves the API" pong curl -fsSk "https://$host:8443/ping"
        expect "$host keeps the allow-list of a host name" 403 status_of "$host" -H 'Host: office.test'
        for port in 3002 10000 "$host_port"; do
            expect_match "$host:$port answers its own machine" '[24]0[03]' on 1 curl -s -o /dev/null -w '%{http_code}' "http://$host:$port"
            expect_failure "and no outside one" 000 status_of "$host:$port"
        done
    done
    expect "the cluster's machines reach a private port" hello on 2 curl -fsS "$v4:3002"
    expect "allow-lists tell the families apart" 200000403200 eval "for it in {$v4,'$v6'}:{3003,3004}; do status_of \"\$it\" || true; done"
    ann settings set audit-log "$dir/audit" >/dev/null
    ann settings set trusted-networks 2001:db8::fe >/dev/null
    for port in 3002 "$host_port"; do wait_for 30 "a trusted network reaches port $port over IPv6" get "$v6:$port"; done
    ann settings set trusted-networks none >/dev/null
    wait_for 10 "the audit log has the plain IPv4 address" grep '"198.51.100.254' "$dir/audit"

    echo 'services: {web: {image: web.invalid/web, ports: ["8080:80"]}}' >"$dir/compose.yaml"
    ann deploy "$dir/compose.yaml" --name shop --detach >/dev/null
    for host in "$v4" "$v6"; do wait_for 30 "a project has $host:8080 beside the master" prints "$host:8080" on 1 ss -Hltn; done

    expect "doctor is content" 0 count_matching IPv6 doctor 2
    cp "$dir/machine-2/etc/platformd.toml" "$dir/both.toml"
    sed -i '/^proxy = /d; s/\[::\]/0.0.0.0/' "$dir/machine-2/etc/platformd.toml"
    power_off 2
    service 2 start agent
    wait_for 30 "the settings of 0.3.0 serve IPv4" get 198.51.100.2:3000
    expect_failure "and keep their listeners" 000 status_of '[2001:db8::2]:3000'
    expect_match "doctor names the keys" '*warning*IPv6*proxy = "::"*ingress-https*' doctor 2
    cp "$dir/both.toml" "$dir/machine-2/etc/platformd.toml"
    service 2 restart agent
    for host in '[2001:db8::2]' 198.51.100.2; do
        wait_for 30 "with them, $host serves ports" get "$host:3000"
        wait_for 30 "and host names" get "$host" -H 'Host: site.test'
        wait_for 30 "and UDP" ask_udp "${host//[][]/}"
    done
}

check_nat() {
    local fingerprint laptop=(env "XDG_CONFIG_HOME=$dir/laptop" platformd)
    fingerprint=$(ann ca --fingerprint)
    ip route add 203.0.113.1 dev hub
    nft 'add table ip cloud; add chain ip cloud out { type nat hook output priority -100; ip daddr 203.0.113.1 dnat to 198.51.100.1; }'
    expect_match "login works through a NAT" 'logged in*' \
        "${laptop[@]}" login https://203.0.113.1:8443 --fingerprint "$fingerprint" <"$dir/machine-1/etc/platformd/credentials"
    expect_match "and so do later commands" '*/open*' "${laptop[@]}" ps
}

check_balancer() {
    local visitor=(198.51.100.2 -H 'Host: office.test' -H 'X-Forwarded-For: 203.0.113.9') ready=.well-known/platformd/ready
    ann agents drain m2 >/dev/null
    wait_for 30 "a draining machine is not ready" answers 503 "198.51.100.2/$ready"
    expect "a draining machine still serves" hello get 198.51.100.2:3000
    expect "the other one is ready" 200 status_of "198.51.100.1/$ready"
    ann agents drain m1 >/dev/null
    wait_for 30 "it is ready while no other can take its visitors" answers 200 "198.51.100.2/$ready"
    ann agents activate m1 >/dev/null
    wait_for 30 "and no longer afterwards" answers 503 "198.51.100.2/$ready"
    ann agents activate m2 >/dev/null
    wait_for 30 "an activated machine is ready" answers 200 "198.51.100.2/$ready"

    expect "an unknown balancer is not believed" 403 status_of "${visitor[@]}"
    ann settings set trusted-proxies 198.51.100.252/30 >/dev/null
    wait_for 30 "a trusted one is" answers 200 "${visitor[@]}"
    wait_for 40 "the agent has stored it" grep -qsa 198.51.100.252/30 "$dir/machine-2/lib/platformd/agent/traffic.copy"
    service 1 stop master
    power_off 2
    service 2 start agent
    wait_for 30 "it is trusted after a reboot without a leader" answers 200 "${visitor[@]}"
    service 1 start master
    echo 'trusted-proxies = "192.0.2.1"' >>"$dir/machine-2/etc/platformd.toml"
    service 2 restart agent
    wait_for 30 "the agent's own flag wins" answers 403 "${visitor[@]}"
    expect "only on that agent" 200 status_of 198.51.100.1 "${visitor[@]:1}"
    wait_for 30 "the setting is removed" ann settings unset trusted-proxies
    wait_for 30 "the balancer is no longer believed" answers 403 198.51.100.1 "${visitor[@]:1}"
    echo "ok: trusted-proxies follows the cluster, and outlasts a reboot"
}

check_ufw() {
    local rules
    cp -a /etc/ufw /etc/default "$dir/machine-2/etc"
    on 2 ufw --force enable >/dev/null
    rules=$(doctor 2 | sed -n "s/.*fix: run '\(ufw [^']*\)'.*/\1/p")
    on 2 sh -ec "${rules//CLUSTER_NETWORK/198.51.100.0/30}" >/dev/null
    expect_failure "ufw blocks a published port" 000 status_of 198.51.100.2:18000
    expect_match "doctor names it" '*ufw blocks 3000/tcp of /open,*18000/tcp of /open*' doctor 2
    expect "but no private port" 0 count_matching 'of /office' doctor 2
    rules=$(doctor 2 | sed -n "s/.*visitors need, run '\(.*\)'/\1/p")
    on 2 sh -ec "$rules" >/dev/null
    expect "its rules open the port" hello get 198.51.100.2:18000
    expect "and satisfy it" 0 count_matching 'app ports' doctor 2
}

for part in ${ONLY:-ports ipv6 nat balancer ufw}; do "check_$part"; done
echo "all checks passed"
