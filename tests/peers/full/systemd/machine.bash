# A virtual machine with Debian's kernel and the packages in the array `packages`, after common.bash. They are unpacked, but not configured.
# shellcheck shell=bash disable=SC2034,SC2154
[ "$(uname -m)" = x86_64 ] || not_run "needs an x86-64 machine"
has_programs apt-get || not_run "needs apt"
install_from_debian "has_programs qemu-system-x86_64 cpio strip dpkg-shlibdeps" qemu-system-x86 cpio dpkg-dev ||
    not_run "needs Debian's qemu-system-x86, cpio and dpkg-dev"
# shellcheck disable=SC2016 # A placeholder of apt.
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | awk '/\/debian\/$/ && !found++')
[ -n "$mirror" ] || not_run "apt uses no mirror of Debian"

cache=$(realpath -m "${CARGO_TARGET_DIR:-target}/tmp/systemd/$(cksum <<<"${packages[*]}" | cut -d ' ' -f 1)")
binary=$(binary_under_test)

fill_cache() { # fill_cache SUITE
    [ -e "$cache/$1.cpio" ] || download "$1" >"$dir/download.out" 2>&1 || { tail -n 5 "$dir/download.out" && false; }
}
# Unpacks the kernel and a root file system of a suite into the cache. apt gets its own sources and state.
download() ( # download SUITE
    local suite=$1 work=$dir/$1
    mkdir -p "$work"/{lists/partial,archives/partial,parts,root/usr/{bin,sbin,lib,lib64}} "$cache" && cd "$work" || exit
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >sources.list
    touch status
    apt=(-q -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=$work/parts"
        -o "Dir::State::Lists=$work/lists" -o "Dir::State::status=$work/status" -o "Dir::Cache=$work"
        -o Acquire::Languages=none -o Debug::NoLocking=true)
    apt-get "${apt[@]}" update --error-on=any &&
        apt-get "${apt[@]}" install -y --download-only --no-install-recommends "${packages[@]}" &&
        kernel=$(apt-cache "${apt[@]}" depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ {print $2}') &&
        apt-get "${apt[@]}" download "$kernel" || exit
    dpkg-deb --fsys-tarfile linux-image-*.deb | tar -xO --wildcards '*/vmlinuz-*' >"$cache/$suite.kernel" || exit
    mv linux-image-*.deb "$cache/$suite.kernel.deb" || exit
    ln -s usr/{bin,sbin,lib,lib64} root/
    for package in archives/*.deb; do
        dpkg-deb --fsys-tarfile "$package" |
            tar -x -C root --keep-directory-symlink --exclude=./usr/share/{doc,man,locale} --exclude=gconv || exit
    done
    archive root >root.cpio && mv root.cpio "$cache/$suite.cpio"
)
archive() { (cd "$1" && find . | cpio --quiet -o -H newc -R 0:0); }

# Adds checks.service, which runs a script of this directory and then switches the machine off.
add_checks() { # add_checks ROOT SCRIPT
    mkdir -p "$1"/{etc/systemd/system,usr/local/bin,test,proc,sys,dev,run,tmp}
    cp tests/peers/full/systemd/*.bash "$1/test/"
    printf '%s\n' root:x:0:0::/:/bin/sh nobody:x:65534:65534::/:/bin/sh >"$1/etc/passwd"
    printf '%s\n' root:x:0: nogroup:x:65534: >"$1/etc/group"
    echo 127.0.0.1 localhost >"$1/etc/hosts"
    echo 0123456789abcdef0123456789abcdef >"$1/etc/machine-id"
    cat >"$1/etc/systemd/system/checks.service" <<UNIT
[Unit]
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
ExecStart=/bin/bash /test/$2
StandardOutput=tty
TTYPath=/dev/ttyS1
UNIT
}
add_package() { # add_package ROOT REVISION
    DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 .ci/package --binary "$binary" --out "$1/test" --revision "$2" deb >/dev/null
}

# Without a disk, files may take half of the memory, and an upgrade needs room for several copies of a development build.
qemu=(qemu-system-x86_64 -m 3072 -nic none -no-reboot -display none -monitor none)
# /dev/kvm may exist and not work, for example in a nested machine. Without a root file system, the kernel ends at once.
choose_accelerator() {
    if timeout 5 "${qemu[@]}" -accel kvm -serial "file:$dir/probe" -kernel "$1" -append 'console=ttyS0 panic=-1' 2>/dev/null &&
        grep -q 'Linux version' "$dir/probe"; then echo kvm; else echo tcg; fi
}

# Runs the machine until it is switched off or reboots, prints its checks, and fails unless all have passed.
# Without KVM, the guest's clock counts instructions, so it does not depend on the load of this machine. With SLEEP=off it skips idle
# time. A machine with a disk needs SLEEP=on, or its timers would expire while it waits for the disk.
boot() { # boot SUITE SLEEP KERNEL_ARGUMENTS QEMU_ARGUMENT...
    QEMU_ACCEL=${QEMU_ACCEL:-$(choose_accelerator "$cache/$1.kernel")}
    local accelerator=(-accel "$QEMU_ACCEL") status=0
    [ "$QEMU_ACCEL" != tcg ] || accelerator+=(-icount "shift=1,sleep=$2")
    : >"$dir/checks"
    timeout 1800 "${qemu[@]}" "${accelerator[@]}" -serial "file:$dir/console" -serial "file:$dir/checks" \
        -kernel "$cache/$1.kernel" -append "console=ttyS0 quiet panic=-1 mitigations=off $3" "${@:4}" &
    pids=($!)
    tail -n +1 -f --pid=$! "$dir/checks" | sed -u "s/\r//; s/^/$1: /"
    if ! wait $! || ! grep -q '^all checks passed' "$dir/checks"; then
        tail -n 10 "$dir/console" >&2
        echo "error: a check failed on $1" >&2
        status=1
    fi
    pids=()
    return "$status"
}
