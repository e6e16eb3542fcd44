# The checks of the Debian package, for guest.bash: it is installed, `init` creates a cluster, and an upgrade restarts no task.
# shellcheck disable=SC2317,SC2329 # Most functions are called through `check` and `eventually`.

main_pids() { systemctl show --value -p MainPID platformd-master platformd-agent | xargs; }
has_other_pids() { # has_other_pids PID...
    local pid
    for pid in $(main_pids); do [[ " 0 $* " != *" $pid "* ]] || return; done
}
has_other_proxy() { [ "$(pgrep -c platformd-proxy)" = 1 ] && [ "$(pgrep platformd-proxy)" != "$1" ]; }

check_package() {
    local api daemons proxy
    export HOME=/test
    rm -rf /etc/platformd.toml /etc/systemd/system/platformd-* /usr/local/bin/platformd /test/current /test/previous
    ip address add 198.51.100.1/32 dev lo
    check "the package is installed" install_package 1
    check "it starts nothing" is_inactive
    check "init creates a cluster" platformd init --address 198.51.100.1
    check "it uses the units of the package" is "$(property FragmentPath | sed 's|^/usr||')" /lib/systemd/system/platformd-agent.service
    check "they start at boot" is "$(systemctl is-enabled platformd-master platformd-agent | xargs)" 'enabled enabled'
    check "the caller is logged in" platformd members list
    # shellcheck disable=SC2034 # For the functions of guest.bash.
    api=http://$(cat /etc/platformd/credentials)@127.0.0.1:8080
    sed -i 's/^# allow = .*/allow = "exec"\nresources = "cpus:4;mem:1024;disk:100;ports:[31000-31100]"/' /etc/platformd.toml
    systemctl restart platformd-agent
    check "an app runs" deploy_web first
    check "doctor finds no problem" has_no_problem
    # shellcheck disable=SC2034 # For is_unchanged.
    tasks=$(web_tasks)
    daemons=$(main_pids) proxy=$(pgrep platformd-proxy)
    check "init can be repeated" platformd init
    check "it restarts nothing" is "$(main_pids)" "$daemons"
    start_requests
    check "the package is upgraded" install_package 2
    check "master and agent were restarted" eventually has_other_pids "$daemons"
    check "the agent returns" eventually has_agent
    check "tasks and limits are unchanged" is_unchanged
    check "a proxy of the new binary has taken over" eventually has_other_proxy "${proxy:?}"
    check "no request failed" no_request_failed
    check "the package is purged" dpkg --purge platformd
    check "that stops the services" is_inactive
    check "secrets and data stay" test -s /etc/platformd/cluster.secret -a -s /var/lib/platformd/master/identity.json
}
