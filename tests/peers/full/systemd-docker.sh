#!/bin/bash
# The life of one server, in a virtual machine with a disk and with the systemd, cgroup v2, AppArmor and Docker of Debian 13: the
# package, `init`, a project with a volume, its backup, a reboot, and `leave`. The checks are in systemd/docker.bash.
#
# Needs root and what systemd.sh needs, and reads PLATFORMD_TEST_BINARY and QEMU_ACCEL as it does.
set -euo pipefail
cd "$(dirname "$0")/../../.."

release=trixie
packages=(systemd udev dbus kmod mount util-linux bash dash coreutils grep sed busybox-static curl procps libgcc-s1 libc-bin dpkg
    init-system-helpers perl-base iproute2 nftables apparmor docker.io docker-cli restic)
. tests/peers/common.bash
[ "$UID" = 0 ] || not_run "needs root, who must own the files of the disk"
. tests/peers/full/systemd/machine.bash
install_from_debian "has_programs mke2fs depmod" e2fsprogs kmod || not_run "needs Debian's e2fsprogs and kmod"
fill_cache "$release" || not_run "cannot download the packages of $release"

root=$dir/root
mkdir "$root"
cpio --quiet -i -D "$root" <"$cache/$release.cpio"
dpkg-deb --fsys-tarfile "$cache/$release.kernel.deb" | tar -x -C "$root" --keep-directory-symlink --exclude=./boot
depmod --basedir "$root" "$(basename "$root"/usr/lib/modules/*)"
add_checks "$root" docker.bash
add_package "$root" 1

# What the scripts of the packages and an installer would do. The network leads nowhere.
echo docker:x:900: >>"$root/etc/group"
echo server >"$root/etc/hostname"
rmdir "$root/var/run" && ln -s /run "$root/var/run"
echo nameserver 127.0.0.1 >"$root/etc/resolv.conf"
for program in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$root/usr/sbin/$program"; done
printf '%s\n' '[NetDev]' Name=eth0 Kind=dummy >"$root/etc/systemd/network/eth0.netdev"
printf '%s\n' '[Match]' Name=eth0 '[Network]' Address=198.51.100.1/24 Gateway=198.51.100.254 >"$root/etc/systemd/network/eth0.network"
mke2fs -q -t ext4 -d "$root" "$dir/disk" 8G >/dev/null
rm -r "$root"

# This kernel needs no module for NVMe and ext4, and so no initrd.
arguments=(root=/dev/nvme0n1 rootwait rw init=/lib/systemd/systemd systemd.wants={systemd-networkd,docker,checks}.service)
# These take long without KVM.
arguments+=(systemd.mask={systemd-hwdb-update,systemd-journal-catalog-update,ldconfig}.service cryptomgr.notests)
for _ in first second; do
    boot "$release" on "${arguments[*]}" -drive "file=$dir/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=1 || exit
done
