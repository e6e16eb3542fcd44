# What guest.bash and docker.bash share inside the virtual machine.
# shellcheck shell=bash
busybox --install -s /usr/bin 2>/dev/null
ip link set lo up
cd /test || exit

check() { # check WHAT COMMAND...
    if "${@:2}" >output 2>&1; then
        echo "ok: $1"
        return
    fi
    echo "FAILED: $1"
    tail -n 10 output
    SYSTEMD_COLORS=0 journalctl --no-pager -n 60 -o cat -u platformd-master -u platformd-agent | grep -Ev 'left-over|unclean|remains running'
    sleep 1
    exit 1
}
eventually() {
    local deadline=$((SECONDS + ${wait_seconds:-30}))
    until "$@" >attempt 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "timed out: $*"; cat attempt; return 1; }
        sleep 1
    done
}
is() { [ "$1" = "$2" ] || { echo "expected '$2', found '$1'"; return 1; }; }
finish() {
    echo "all checks passed"
    # The serial line needs a moment before the machine is switched off.
    sleep 1
    exit 0
}

# The machine's packages are unpacked, but unknown to dpkg.
install_package() { # install_package REVISION
    mkdir -p /var/lib/dpkg /var/log && touch /var/lib/dpkg/status
    dpkg --force-depends -i /test/platformd_*-"$1"_*.deb && hash -r
}
is_inactive() { ! systemctl is-active --quiet platformd-master platformd-agent; }
# Exit code 7 is for warnings, such as the single master.
has_no_problem() { platformd doctor || is $? 7; }
