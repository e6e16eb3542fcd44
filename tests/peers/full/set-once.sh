#!/bin/bash
# Settings that are made once on the first machine still work on machines that join later, after the first is switched off.
# With Pebble, Docker, a registry with a password, Prometheus, nftables and ufw. Machines 1 to 3 are masters, 4 is an agent,
# and 5 does not belong to the cluster.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)
# shellcheck source=tests/peers/full/machines.bash
source tests/peers/full/machines.bash
if [ "${1:-}" != inside ]; then
    programs=(pebble openssl prometheus docker-registry htpasswd busybox nft ufw jq)
    install_from_debian "has_programs ${programs[*]}" pebble openssl prometheus docker-registry apache2-utils busybox-static \
        nftables ufw jq || true
    isolate dockerd "${programs[@]}"
fi

start_machines 5
hub=198.51.100.254 password='pass/word+?'
background() { # background NAME COMMAND...
    "${@:2}" >"$dir/$1.out" 2>&1 &
    pids+=($!)
}

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble -keyout "$dir/pebble.key" \
    -addext "subjectAltName=IP:$hub" -addext basicConstraints=critical,CA:FALSE -out "$dir/pebble.pem" 2>/dev/null
background dns pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 -http01 '' -https01 '' -tlsalpn01 '' \
    -defaultIPv4 198.51.100.3 -defaultIPv6 ''
echo "{\"pebble\": {\"listenAddress\": \"$hub:14000\", \"managementListenAddress\": \"$hub:15000\", \"httpPort\": 80,
    \"tlsPort\": 443, \"certificate\": \"$dir/pebble.pem\", \"privateKey\": \"$dir/pebble.key\"}}" >"$dir/pebble.json"
background pebble env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config "$dir/pebble.json" -dnsserver 127.0.0.1:8053
htpasswd -Bbc -C 4 "$dir/htpasswd" ci "$password" 2>/dev/null
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $dir/registry}}, http: {addr: '$hub:5000'},
    auth: {htpasswd: {realm: test, path: $dir/htpasswd}}}" >"$dir/registry.yml"
background registry docker-registry serve "$dir/registry.yml"

# As before version 28, the engine of machine 4 accepts packets that a neighbour routes to a container.
dockerd --help | grep allow-direct-routing >/dev/null && routing=(--allow-direct-routing) || routing=()
for number in 4 5; do
    on "$number" dockerd --storage-driver vfs --insecure-registry "$hub:5000" "${routing[@]}" >"$dir/dockerd-$number.out" 2>&1 &
    wait_for 90 "Docker answers on machine $number" on "$number" docker version
done
mkdir -p "$dir/image/bin"
cp "$(command -v busybox)" "$dir/image/bin"
ln -s busybox "$dir/image/bin/sh"
echo hello >"$dir/image/index.html"
tar -C "$dir/image" -c . | on 5 docker import --change 'CMD busybox httpd -f -p 80 -h /' - "$hub:5000/web:1" >/dev/null
# `docker login` would store the password with a credential helper of this machine, if it has one.
mkdir "$dir/docker"
echo "{\"auths\": {\"$hub:5000\": {\"auth\": \"$(printf %s "ci:$password" | base64)\"}}}" >"$dir/docker/config.json"
on 5 docker --config "$dir/docker" push -q "$hub:5000/web:1" >/dev/null
on 5 kill "$(cat "$dir/machine-5/run/docker.pid")"
wait_for 30 "Pebble" curl -fsS --cacert "$dir/pebble.pem" "https://$hub:15000/roots/0" -o "$dir/root.pem"

on 1 env SUDO_UID=1000 SUDO_GID=1000 platformd init
ann settings set acme-directory "https://$hub:14000/dir"
ann settings set acme-ca-file "$dir/pebble.pem"
ann settings set acme-email ops@example.com
ann settings set backup-every 2s
ann registry login "$hub:5000" --username ci <<<"$password"
for number in 2 3; do on "$number" platformd join "$(ann token create --join master 2>/dev/null)" --master >"$dir/join.out"; done
on 4 platformd join "$(ann token create --join 2>/dev/null)" --allow exec
wait_for 30 "three masters vote" has_count 3 members '"isVoter": true'
read -ra login < <(grep -o 'login https://.*' "$dir/join.out")
ann token create ann --role admin 2>/dev/null | ann "${login[@]}"
expect "the list of agents names the machines" "m1 m2 m3 m4" eval "ann agents | grep -ow 'm[0-9]' | xargs"
expect "the list of members names the machines" "m1 m2 m3" eval "ann members | grep -ow 'm[0-9]' | sort | xargs"

ann token create prometheus --role viewer >"$dir/platformd-token" 2>/dev/null
ann ca >"$dir/platformd-ca.pem" 2>/dev/null
sed 's/10\.0\.0\./198.51.100./; s/15s/1s/' examples/monitoring/prometheus-cluster.yml >"$dir/prometheus.yml"
sed -E 's/for: \w+/for: 2s/; s/\[1m]/[5s]/' examples/monitoring/alerts.yml >"$dir/alerts.yml"
background prometheus prometheus "--config.file=$dir/prometheus.yml" "--storage.tsdb.path=$dir/data" --web.listen-address=127.0.0.1:9090
targets() { # targets HEALTH
    curl -fsS http://127.0.0.1:9090/api/v1/targets |
        jq -r --arg health "$1" '.data.activeTargets[] | select(.health == $health) | .labels.instance' | sed 's/.*\.//' | sort -u | xargs
}
has_targets() { [ "$(targets up) / $(targets down)" = "$1" ]; }
wait_for 60 "Prometheus scrapes all" has_targets "1:5051 1:8443 2:5051 2:8443 3:5051 3:8443 4:5051 / "

echo "switching off the first machine"
ip link set port1 down
kill -9 "${holders[1]}"
wait_for 60 "another master leads" ann kv put written later
ann run "$hub:5000/web:1" --port 80 --host shop.example.com || fail "the private image did not start"
get() { curl -fsS --max-time 5 --cacert "$dir/root.pem" --resolve "shop.example.com:443:198.51.100.$1" https://shop.example.com/; }
wait_for 90 "a trusted certificate" get 2
expect "a private image answers at a new host name with a trusted certificate" hello get 2
has_backup() { find "$dir"/machine-[23]/lib/platformd/backups -type f 2>/dev/null | grep -q .; }
wait_for 30 "a backup on the new leader" has_backup
echo "ok: the new leader writes backups"
wait_for 60 "Prometheus scrapes the rest" has_targets "2:5051 2:8443 3:5051 3:8443 4:5051 / 1:5051 1:8443"
fires() { curl -fsS http://127.0.0.1:9090/api/v1/alerts | jq -e --arg name "$1" '.data.alerts[] | select(.state == "firing" and .labels.alertname == $name)'; }
wait_for 60 "an alert for the target" fires PlatformdTargetDown
echo "ok: Prometheus has all remaining targets as up, and an alert fires for the others"
expect "no file of the cluster has the registry's password" "" files_with "$password" "$dir"/machine-[1-4]/{etc,lib/platformd} "$dir"/*.log

cat >"$dir/open.json" <<JSON
{"id": "/open", "cpus": 0.1, "mem": 32, "networks": [{"mode": "container/bridge"}], "labels": {"PLATFORMD_0_HOST": "open.localhost"},
 "container": {"type": "DOCKER", "docker": {"image": "$hub:5000/web:1"},
               "portMappings": [{"containerPort": 80, "hostPort": 31999, "servicePort": 10100}]}}
JSON
ann deploy "$dir/open.json" >/dev/null
container=$(on 4 docker ps -q --filter label=platformd.app=/web)
host_port=$(on 4 docker port "$container" 80 | sed -n '1s/.*://p')
address=$(on 4 docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$container")
on 5 ip link delete docker0
for number in 2 5; do on "$number" ip route add "$address" via 198.51.100.4; done
reaches() { # reaches NUMBER: the assigned host port, container address and service port, and the fixed host port and service port
    local target
    for target in "198.51.100.4:$host_port" "$address:80" 198.51.100.3:10000 198.51.100.4:31999 198.51.100.3:10100; do
        on "$1" curl -fs --max-time 1 "http://$target/" || echo closed
    done | xargs
}
all="hello hello hello hello hello" fixed="closed closed closed hello hello"
has_reach() { [ "$(reaches "$1")" = "$2" ]; }
expect "a machine of the cluster reaches all ports" "$all" reaches 2
expect "a further host reaches only the ports that a definition fixes" "$fixed" reaches 5
ann settings set trusted-networks 198.51.100.5/32,198.51.100.4/30
wait_for 30 "a trusted network reaches all ports" has_reach 5 "$all"
ann settings set trusted-networks none
wait_for 30 "the ports are closed again" has_reach 5 "$fixed"
ann settings unset trusted-networks
wait_for 30 "all ports are open without the setting" has_reach 5 "$all"
doctor() { on "$1" env "XDG_CONFIG_HOME=$dir/ann/.config" platformd doctor 2>&1 || true; }
expect "doctor warns without the setting" 1 count_matching '^warning  *open ports' doctor 2
ann settings set trusted-networks none

lists() { ann status | grep -F "$1"; }
on 4 env PATH="$dir/bin:/usr/bin" systemctl restart platformd-agent.service
wait_for 30 "status warns without nft" lists "(198.51.100.4): assigned-ports does not work here"
ann restart web >/dev/null || fail "a task did not start without nft"
echo "ok: without nft, tasks start and status warns"
on 4 systemctl restart platformd-agent.service

cp -a /etc/ufw /etc/default "$dir/machine-4/etc"
on 4 ufw --force enable >/dev/null
on 4 systemctl restart platformd-agent.service
wait_for 90 "status names an agent behind a firewall" lists "(198.51.100.4): is connected, but cannot be reached"
rules=$(doctor 4 | sed -n "s/.*fix: run '\(ufw [^']*\)'.*/\1/p")
echo "doctor advises: $rules"
on 4 sh -ec "${rules//CLUSTER_NETWORK/198.51.100.0/24}" >/dev/null
expect "doctor accepts its rules for ufw" 1 count_matching '^ok  *firewall' doctor 4
expect "doctor's rules for ufw suffice" hello get 4

on 4 sh -ec 'ip address delete 198.51.100.4/24 dev eth0; ip address add 198.51.100.44/24 dev eth0; ip route add default via 198.51.100.254'
wait_for 90 "the agent has its new address" has_count 1 agents '"hostname": "198.51.100.44"'
wait_for 30 "the app answers at the new address" get 2
echo "ok: a changed address is detected again"

ann delete open >/dev/null
on 4 env SUDO_UID=1000 SUDO_GID=1000 platformd leave --force
expect_failure "after leave, the machine has no process of platformd" 0 on 4 pgrep -fc '^[^ ]*platformd |httpd'
expect "no container" "" on 4 docker ps -aq
expect "no rule" 0 count_matching platformd on 4 nft list tables
expect "and no file" "" find "$dir"/machine-4/{etc,lib} -type f -path '*platformd*'
expect "the cluster no longer lists it" 0 count agents 198.51.100.44
echo "all checks passed"
