#!/bin/bash
# Builds the tarball, the Debian package and the image, and checks each with the tool that users give it to.
# systemd.sh installs and upgrades the package.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)

command -v lintian >/dev/null || apt-get install -y -qq --no-install-recommends lintian dpkg-dev >/dev/null 2>&1 || true
for program in dpkg-shlibdeps lintian docker; do
    command -v "$program" >/dev/null || not_run "$program is missing"
done

DPKG_DEB_COMPRESSOR_LEVEL=0 .ci/package --binary "$binary" --out "$dir" >/dev/null
version=$("$binary" --version)

mkdir "$dir/local"
tar -x -C "$dir/local" --strip-components 1 -f "$dir"/platformd-*-linux-*.tar.gz
dpkg-deb -x "$dir"/platformd_*.deb "$dir/deb"
for pair in local:/usr/local deb/usr:/usr; do
    tree=$dir/${pair%:*} prefix=${pair#*:}
    [ "$("$tree/bin/platformd" --version)" = "$version" ] || fail "$tree has another binary"
    for role in master agent; do
        grep -q "^ExecStart=$prefix/bin/platformd .* $role$" "$tree/lib/systemd/system/platformd-$role.service" ||
            fail "the unit of the $role does not run $prefix/bin/platformd"
    done
    gzip -t "$tree"/share/man/man1/platformd{,-init,-join,-doctor}.1.gz
    bash -c 'source "$1" && complete -p platformd' bash "$tree/share/bash-completion/completions/platformd" >/dev/null
done
echo "ok: the tarball and the package have the binary, units, man pages and completions"

# The package is not for Debian's archive, so there is no bug to close.
lintian --fail-on error,warning --suppress-tags initial-upload-closes-no-bugs "$dir"/platformd_*.deb 2>"$dir/lintian.out" ||
    fail "lintian objects: $(cat "$dir/lintian.out")"
echo "ok: lintian has no errors and no warnings"

# Under a name of this run, so that an image of the user stays.
image=platformd-test-$$
mkdir "$dir/image"
tar -x -C "$dir/image" -f "$dir"/platformd-*-image-*.tar.gz
sed -i "s/\"platformd:[^\"]*\"/\"$image:latest\"/" "$dir/image/manifest.json"
trap 'docker rm -f -v "$image" >/dev/null 2>&1 || true; docker rmi "$image" >/dev/null 2>&1 || true; stop' EXIT
tar -c -C "$dir/image" . | docker load -q >/dev/null
docker run -d --pull never --network none --name "$image" "$image" master >/dev/null
wait_for 60 "the master in the container stores a key" docker exec "$image" platformd kv put greeting hello --url localhost:8080
echo "ok: the image runs a master"
