#!/bin/bash
# Runs the example units in virtual machines with Debian's kernel, systemd and cgroup v2: Debian 12 has systemd 252, and
# Debian 13 has 257. The checks are in systemd/. The machines have no network card and no disk.
#
# Usage: systemd.sh [SUITE...]
#   PLATFORMD_TEST_BINARY       the binary to test
#   PLATFORMD_PREVIOUS_BINARY   the binary of the last release, 9b1a8ac4, for the upgrade from it
#   ONLY_PACKAGE                if set, checks only the Debian package
#   QEMU_ACCEL                  kvm or tcg; by default kvm if a kernel starts with it
#
# Needs Debian on x86-64, and takes the packages from the mirror that apt uses. Exits with 77 otherwise.
set -euo pipefail
cd "$(dirname "$0")/../../.."

previous=${PLATFORMD_PREVIOUS_BINARY:-}
packages=(systemd bash dash busybox curl procps libgcc-s1 libc-bin dpkg init-system-helpers perl-base)
. tests/peers/common.bash
. tests/peers/full/systemd/machine.bash

# What is added to Debian's files: the checks, the binaries, the units, and two revisions of the package.
overlay=$dir/overlay
add_checks "$overlay" guest.bash
strip -o "$overlay/usr/local/bin/platformd" "$binary"
[ -z "$previous" ] || strip -o "$overlay/test/previous" "$previous"
for role in master agent; do cp "examples/$role.service" "$overlay/etc/systemd/system/platformd-$role.service"; done
for revision in 1 2; do add_package "$overlay" "$revision"; done
[ -z "${ONLY_PACKAGE:-}" ] || touch "$overlay/test/only-package"
archive "$overlay" >"$dir/overlay.cpio"

[ $# -gt 0 ] || set -- bookworm trixie
status=0
for suite in "$@"; do
    if ! fill_cache "$suite"; then
        echo "NOT RUN: cannot download the packages of $suite"
        [ "$status" != 0 ] || status=77
        continue
    fi
    cat "$cache/$suite.cpio" "$dir/overlay.cpio" >"$dir/initrd"
    boot "$suite" off 'rdinit=/lib/systemd/systemd systemd.unit=checks.service' -initrd "$dir/initrd" || status=1
done
[ "$status" != 0 ] || [ -n "$previous${ONLY_PACKAGE:-}" ] || not_run "the upgrade from the last release needs PLATFORMD_PREVIOUS_BINARY"
exit "$status"
