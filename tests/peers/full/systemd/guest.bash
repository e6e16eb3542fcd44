#!/bin/bash
# The checks of ../systemd.sh. They run as root in its virtual machine, print one line each, and end at the first failure.
# shellcheck disable=SC2317,SC2329 # Most functions are called through `check` and `eventually`.
set -u
# shellcheck source=tests/peers/full/systemd/checks.bash
source /test/checks.bash

api=http://127.0.0.1:8080
unit=/etc/systemd/system/platformd-agent.service
cat >/etc/platformd.toml <<'TOML'
[master]
data-dir = "/var/lib/platformd/master"

[agent]
data-dir = "/var/lib/platformd/agent"
masters = "127.0.0.1:5050"
hostname = "localhost"
resources = "cpus:4;mem:1024;disk:100;ports:[31000-31100]"
allow = "exec"
TOML

answers() { curl -sS "$api$1" | tee /dev/fd/3 | grep -q "$2"; } 3>answer
is_settled() { answers /v2/deployments '^\[\]'; }
put() { curl -sS --fail-with-body -X PUT -H 'Content-Type: application/json' -d "$2" "$api/v2/apps/$1"; }
delete() { curl -fsS -X DELETE "$api/v2/apps/$1?force=true" && eventually is_settled; }
property() { systemctl show --value -p "$1" platformd-agent; }

# shellcheck disable=SC2016 # The task's shell expands the variable.
deploy_web() {
    put web '{"cmd": "exec /proc/$PPID/exe hello", "instances": 2, "cpus": 0.5, "mem": 64, "resourceLimits": {"cpus": 1},
        "env": {"GREETING": "'"$1"'"}, "portDefinitions": [{"port": 10001}], "upgradeStrategy": {"minReadySeconds": 0},
        "healthChecks": [{"protocol": "MESOS_HTTP", "intervalSeconds": 2, "timeoutSeconds": 1}]}' &&
        eventually is_settled && eventually greets "$1"
}
greets() {
    local response
    { printf 'GET / HTTP/1.0\r\n\r\n' >&4 && read -r -d '' -t 10 -u 4 response; } 4<>/dev/tcp/127.0.0.1/10001
    [[ ${response:-} == HTTP/1.?\ 200*"$1 from /web"* ]] || { echo "response: ${response:-none}"; return 1; }
}
start_requests() {
    rm -f stop
    (while [ ! -e stop ]; do
        if greets ''; then echo >&5; fi
        sleep 0.2
    done) >failed 2>&1 5>answered &
    requests=$!
}
no_request_failed() { touch stop && wait "$requests" && is "$(cat failed)" '' && [ -s answered ]; }

web_pids() { pgrep -f 'exe hello$' | sort -n; }
# The tasks as the master and the kernel know them.
web_tasks() { curl -fsS "$api/v2/apps/web/tasks" | grep -o '"id":"[^"]*"' | sort && web_pids; }
group_of() { echo "/sys/fs/cgroup$(sed 's/^0:://' "/proc/$1/cgroup")"; }
limits_of() { (cd "$(group_of "$1")" && cat "${@:2}" | xargs); }
has_limits() {
    local pid
    is "$(web_pids | wc -l)" 2 || return
    for pid in $(web_pids); do
        is "$(limits_of "$pid" memory.max cpu.max pids.max)" "$((64 << 20)) 100000 100000 4096" || return
    done
}
is_unchanged() { is "$(web_tasks)" "$tasks" && has_limits; }
# A command in a task gets there only through an agent that has registered and found the task.
has_agent() { platformd exec web true; }
restart_agent() { systemctl restart platformd-agent; eventually has_agent; }
has_new_process() { [ "$(property MainPID)" != 0 ] && [ "$(property MainPID)" != "$1" ]; }
kill_agent() {
    local pid
    pid=$(property MainPID)
    [ "$pid" != 0 ] && kill -9 "$pid" && eventually has_new_process "$pid"
}
kill_agent_times() {
    for _ in $(seq "$1"); do kill_agent || return; done
    eventually has_agent
}
start_cluster() { systemctl start platformd-master platformd-agent && eventually answers /v1/agents '"ready"'; }
has_no_task_groups() { is "$(find /sys/fs/cgroup -name '*.instance-*')" ''; }
delete_web() { delete web && eventually has_no_task_groups; }
is_killed_for_memory() {
    put hog '{"cmd": "exec tail /dev/zero", "cpus": 0.1, "mem": 32, "portDefinitions": [], "backoffSeconds": 300}' &&
        eventually answers /v2/apps/hog 'used more memory' && delete hog
}
install_binary() { cp "$1" /usr/local/bin/new && mv /usr/local/bin/new /usr/local/bin/platformd; }
configure_unit() { # configure_unit LINE...
    mkdir -p "$unit.d" && printf '%s\n' '[Service]' "$@" >"$unit.d/test.conf" && systemctl daemon-reload
}

# shellcheck source=tests/peers/full/systemd/package.bash
source package.bash

echo "$(systemctl --version | head -n 1), Linux $(uname -r)"
if [ -e only-package ]; then
    check_package
    finish
fi
check "the host has cgroup v2" test -e /sys/fs/cgroup/cgroup.controllers
check "systemd accepts the units" is "$(systemd-analyze verify --man=no /etc/systemd/system/platformd-*.service 2>&1)" ''
check "master and agent start" start_cluster
check "an app is deployed" deploy_web first
check "its tasks have their limits" has_limits
start_requests
check "the app is upgraded by PUT" deploy_web second
tasks=$(web_tasks) proxy=$(pgrep platformd-proxy)
check "the agent returns after systemctl restart" restart_agent
check "tasks and limits are unchanged" is_unchanged
check "the agent returns after kill -9" kill_agent_times 1
check "tasks and limits are unchanged" is_unchanged
check "the agent returns after 7 crashes in a row" kill_agent_times 7
systemctl stop platformd-agent && systemctl daemon-reload && systemctl daemon-reexec
check "tasks and limits are unchanged while the agent is stopped and systemd is reloaded" is_unchanged
check "the agent returns after systemctl start" restart_agent
check "tasks and limits are unchanged" is_unchanged
check "the proxy is the same process" is "$(pgrep platformd-proxy)" "${proxy:-a process}"
check "a task that exceeds its memory is killed" is_killed_for_memory
check "the other tasks are unchanged" is_unchanged
check "the restarted agent upgrades the app" deploy_web third
check "no request failed" no_request_failed
echo "$(wc -l <answered) requests were answered"
pid=$(web_pids | sed -n 1p)
check "half a CPU has weight 50, and a task cannot swap" is "$(limits_of "$pid" cpu.weight memory.swap.max)" '50 0'
check "the unit does not limit the number of processes" is "$(property TasksMax)" infinity
check "tasks may raise their limit of open files" grep -Eq 'open files +65536 +524288' "/proc/$pid/limits"

# Linux before 5.3 has no pidfd_open, and before 5.10 not all its flags.
gets_grace_period() {
    echo "trap 'sleep 2; touch /test/stopped; exit' TERM; touch /test/started; while :; do sleep 1; done" >slow.sh
    put slow '{"cmd": "sh /test/slow.sh", "cpus": 0.1, "mem": 32, "portDefinitions": [], "taskKillGracePeriodSeconds": 15}' &&
        eventually test -e started && delete slow && eventually test -e stopped
}
configure_unit SystemCallFilter=~pidfd_open SystemCallErrorNumber=ENOSYS
check "the agent starts without pidfd_open" restart_agent
check "a script under the shell of cmd gets its grace period without pidfd_open" gets_grace_period
check "a deleted app leaves no cgroup" delete_web
configure_unit

# `dev` as root, in a cgroup that has other processes, like that of a login shell.
has_limits_in_dev() {
    local api=http://127.0.0.1:8081 status
    platformd dev --data-dir /test/dev --http 127.0.0.1:8081 --cluster 127.0.0.1:0 --agents 1 --proxy off >dev.log 2>&1 &
    eventually answers /v1/agents '"ready"' && is_killed_for_memory
    status=$?
    kill $! && wait $!
    return "$status"
}
check "root gets limits in a shell" has_limits_in_dev

stop_cluster() {
    systemctl stop platformd-agent platformd-master
    pkill platformd-proxy
    eventually test ! -e /sys/fs/cgroup/system.slice/platformd-agent.service
    rm -rf /var/lib/platformd
}

if [ "$(systemctl --version | awk '{print $2; exit}')" -ge 254 ]; then
    stop_cluster
    # Without a secret, a master admits only agents of its own user.
    (umask 077 && platformd secret create >master.secret && platformd secret agent --cluster-secret-file master.secret >agent.secret)
    chown nobody agent.secret
    sed -Ei 's,^\[(master|agent)\]$,&\ncluster-secret-file = "/test/\1.secret",' /etc/platformd.toml
    configure_unit User=nobody DelegateSubgroup=agent
    check "an agent that is not root starts with DelegateSubgroup" start_cluster
    check "it runs an app" deploy_web first
    tasks=$(web_tasks)
    check "it returns after systemctl restart" restart_agent
    check "tasks and limits are unchanged" is_unchanged
    check "a deleted app leaves no cgroup" delete_web
    sed -i /^cluster-secret-file/d /etc/platformd.toml
    configure_unit
fi

if [ -e previous ]; then
    stop_cluster
    # An upgrade of the binary leaves the installed unit, which has a command that only the release knows.
    cp /usr/local/bin/platformd current && install_binary previous
    configure_unit ExecStopPost= 'ExecStopPost=-/usr/local/bin/platformd move-cgroups'
    check "the last release starts" start_cluster
    check "it runs an app" deploy_web first
    tasks=$(web_tasks)
    start_requests
    install_binary current
    check "its master is upgraded with systemctl restart" systemctl restart platformd-master
    check "the old agent follows it" eventually has_agent
    check "its agent is upgraded with systemctl restart" restart_agent
    check "tasks and limits are unchanged" is_unchanged
    check "the agent returns after kill -9" kill_agent_times 1
    check "tasks and limits are unchanged" is_unchanged
    check "the new agent replaces the old tasks" deploy_web second
    check "no request failed" no_request_failed
    check "a deleted app leaves no cgroup" delete_web
    configure_unit
else
    echo "NOT RUN: upgrade from the last release; set PLATFORMD_PREVIOUS_BINARY"
fi

stop_cluster
check_package
finish
