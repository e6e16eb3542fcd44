#!/bin/bash
# Runs the example units in virtual machines with Debian's kernel, systemd and cgroup v2: Debian 12 has systemd 252, and
# Debian 13 has 257. The checks are in systemd/. The machines have no network card and no disk.
#
# Usage: systemd.sh [SUITE...]
#   PLATFORMD_TEST_BINARY       the binary to test
#   PLATFORMD_PREVIOUS_BINARY   the binary of release 0.1.0, for the upgrade from it
#   ONLY_PACKAGE                if set, checks only the Debian package
#   QEMU_ACCEL                  kvm or tcg; by default kvm if a kernel starts with it
#
# Needs Debian on x86-64, and takes the packages from the mirror that apt uses. Exits with 77 otherwise.
set -euo pipefail
cd "$(dirname "$0")/../../.."

not_run() {
    echo "$1"
    exit 77
}
[ "$(uname -m)" = x86_64 ] || not_run "needs an x86-64 machine"
command -v apt-get >/dev/null || not_run "needs apt"
if ! { command -v qemu-system-x86_64 && command -v cpio && command -v dpkg-shlibdeps; } >/dev/null && [ "$(id -u)" = 0 ]; then
    install=(apt-get install -y -q --no-install-recommends qemu-system-x86 cpio dpkg-dev)
    "${install[@]}" >/dev/null 2>&1 || { apt-get update -q >/dev/null && "${install[@]}" >/dev/null; } || true
fi
for program in qemu-system-x86_64 cpio strip dpkg-shlibdeps; do
    command -v "$program" >/dev/null ||
        not_run "$program is not installed (Debian: apt-get install qemu-system-x86 cpio dpkg-dev)"
done
# shellcheck disable=SC2016 # A placeholder of apt.
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m 1 '/debian/$' || true)
[ -n "$mirror" ] || not_run "apt uses no mirror of Debian"

previous=${PLATFORMD_PREVIOUS_BINARY:-}
packages=(systemd bash dash busybox curl procps libgcc-s1 libc-bin dpkg init-system-helpers perl-base)
cache=$(realpath -m "${CARGO_TARGET_DIR:-target}/tmp/systemd/$(cksum <<<"${packages[*]}" | cut -d ' ' -f 1)")
. tests/peers/common.bash
binary=$(binary_under_test)

# Unpacks the kernel and a root file system of a suite into the cache. apt gets its own sources and state.
download() (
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
    ln -s usr/{bin,sbin,lib,lib64} root/
    for package in archives/*.deb; do
        dpkg-deb --fsys-tarfile "$package" |
            tar -x -C root --keep-directory-symlink --exclude=./usr/share/{doc,man,locale} --exclude=gconv || exit
    done
    archive root >root.cpio && mv root.cpio "$cache/$suite.cpio"
)
archive() { (cd "$1" && find . | cpio --quiet -o -H newc -R 0:0); }

# What is added to Debian's files: the binaries, the units, two revisions of the package, and a unit that runs the checks.
overlay=$dir/overlay
mkdir -p "$overlay"/{etc/systemd/system,usr/local/bin,test,proc,sys,dev,run,tmp}
strip -o "$overlay/usr/local/bin/platformd" "$binary"
[ -z "$previous" ] || strip -o "$overlay/test/previous" "$previous"
for role in master agent; do cp "examples/$role.service" "$overlay/etc/systemd/system/platformd-$role.service"; done
cp tests/peers/full/systemd/*.bash "$overlay/test/"
for revision in 1 2; do
    DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 \
        .ci/package --binary "$binary" --out "$overlay/test" --revision "$revision" deb >/dev/null
done
[ -z "${ONLY_PACKAGE:-}" ] || touch "$overlay/test/only-package"
printf '%s\n' root:x:0:0::/:/bin/sh nobody:x:65534:65534::/:/bin/sh >"$overlay/etc/passwd"
printf '%s\n' root:x:0: nogroup:x:65534: >"$overlay/etc/group"
echo 127.0.0.1 localhost >"$overlay/etc/hosts"
echo 0123456789abcdef0123456789abcdef >"$overlay/etc/machine-id"
cat >"$overlay/etc/systemd/system/checks.service" <<'UNIT'
[Unit]
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
ExecStart=/bin/bash /test/guest.bash
StandardOutput=tty
TTYPath=/dev/ttyS1
UNIT
archive "$overlay" >"$dir/overlay.cpio"

qemu=(qemu-system-x86_64 -m 1536 -nic none -no-reboot -display none -monitor none)
# /dev/kvm may exist and not work, for example in a nested machine. Without a root file system, the kernel ends at once.
choose_accelerator() {
    if timeout 5 "${qemu[@]}" -accel kvm -serial "file:$dir/probe" -kernel "$1" -append 'console=ttyS0 panic=-1' 2>/dev/null &&
        grep -q 'Linux version' "$dir/probe"; then echo kvm; else echo tcg; fi
}

[ $# -gt 0 ] || set -- bookworm trixie
status=0
for suite in "$@"; do
    if [ ! -e "$cache/$suite.cpio" ] && ! download "$suite" >"$dir/download.out" 2>&1; then
        tail -n 5 "$dir/download.out"
        echo "NOT RUN: cannot download the packages of $suite"
        [ "$status" != 0 ] || status=77
        continue
    fi
    cat "$cache/$suite.cpio" "$dir/overlay.cpio" >"$dir/initrd"
    QEMU_ACCEL=${QEMU_ACCEL:-$(choose_accelerator "$cache/$suite.kernel")}
    accelerator=(-accel "$QEMU_ACCEL")
    # The guest's clock counts instructions, so it does not depend on the load of this machine, and skips idle time.
    [ "$QEMU_ACCEL" != tcg ] || accelerator+=(-icount 'shift=1,sleep=off')
    : >"$dir/checks"
    timeout 1800 "${qemu[@]}" "${accelerator[@]}" -serial "file:$dir/console" -serial "file:$dir/checks" \
        -kernel "$cache/$suite.kernel" -initrd "$dir/initrd" \
        -append 'console=ttyS0 quiet panic=-1 mitigations=off rdinit=/lib/systemd/systemd systemd.unit=checks.service' &
    pids=($!)
    tail -n +1 -f --pid=$! "$dir/checks" | sed -u "s/\r//; s/^/$suite: /"
    if ! wait $! || ! grep -q '^all checks passed' "$dir/checks"; then
        tail -n 10 "$dir/console" >&2
        echo "error: a check failed on $suite" >&2
        status=1
    fi
    pids=()
done
[ "$status" != 0 ] || [ -n "$previous${ONLY_PACKAGE:-}" ] || not_run "the upgrade from release 0.1.0 needs PLATFORMD_PREVIOUS_BINARY"
exit "$status"
