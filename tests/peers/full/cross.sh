#!/bin/bash
# Builds the packages for other systems as a release does, and tries them as far as an x86-64 machine can: the one for Arm
# under qemu-user, both for Linux with the C library of RHEL 8, and the client for macOS as a build for Linux.
#
# Usage: tests/peers/full/cross.sh [workflow] [client] [arm] [old_system] [mac]
# Exits with 77 without x86-64, root, Docker, Debian's packages, PyPI or conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
# shellcheck source=.ci/cross-tools
source .ci/cross-tools
binary=$(binary_under_test)
cross=$(realpath -m "${CARGO_TARGET_DIR:-target}")/cross
# They stay, because cargo builds again if their paths change.
tools=$cross/tools

with_tools() { PATH=$tools/conda/bin:$tools/python/bin:$PATH CARGO_TARGET_DIR=$cross "$@"; }

install_tools() {
    local packages=(actionlint shellcheck "rust=$rust_version" sysroot_linux-{64,aarch64}"=2.28"
        rust-std-{aarch64-unknown-linux-gnu,{aarch64,x86_64}-apple-darwin}"=$rust_version")
    [ "$(uname -m)" = x86_64 ] || not_run "this machine is not x86-64"
    install_from_debian "has_programs qemu-aarch64 busybox jq readelf" qemu-user busybox-static jq binutils ||
        not_run "cannot install qemu-user"
    [ "$(cat "$tools/installed" 2>/dev/null)" != "${packages[*]} ${zig_packages[*]}" ] || return 0
    rm -rf "$tools"
    exclusively conda micromamba create -y -q -p "$tools/conda" -c conda-forge "${packages[@]}" >&2 ||
        not_run "cannot install Rust $rust_version (needs micromamba and conda-forge)"
    { python3 -m venv "$tools/python" && "$tools/python/bin/pip" install -q --disable-pip-version-check "${zig_packages[@]}"; } ||
        not_run "cannot install ${zig_packages[*]} (needs PyPI)"
    echo "${packages[*]} ${zig_packages[*]}" >"$tools/installed"
}

# Unpacks the tarball into $dir/TARGET, and a Debian package into $dir/TARGET.deb.
package() { # package TARGET
    local out=$dir/$1.files
    with_tools .ci/package --target "$1" --native "$binary" --out "$out" >/dev/null
    mkdir "$dir/$1"
    tar -x -C "$dir/$1" --strip-components 1 -f "$out"/*.tar.gz
    [[ $1 == *linux* ]] || return 0
    dpkg-deb -x "$out"/*.deb "$dir/$1.deb"
    cmp "$dir/$1/bin/platformd" "$dir/$1.deb/usr/bin/platformd"
    gzip -t "$dir/$1.deb"/usr/share/man/man1/platformd{,-init}.1.gz
    local newest
    newest=$(readelf --version-info "$dir/$1/bin/platformd" | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1)
    printf '%s\n' "$newest" 2.28 | sort -CV || fail "$1 needs glibc $newest"
    echo "ok: $1 needs glibc $newest; $(dpkg-deb -f "$out"/*.deb Architecture Depends | xargs)"
}

workflow() {
    local target
    with_tools actionlint .github/workflows/*.yml
    echo "ok: actionlint accepts the workflow"
    for target in aarch64-unknown-linux-gnu x86_64-apple-darwin; do
        ! .ci/package --target "$target" --binary "$binary" --out "$dir/wrong" 2>"$dir/wrong.out" ||
            fail "a binary for Linux on x86-64 was packaged for $target"
        grep -q "is not for ${target%%-*}" "$dir/wrong.out" || fail "$(cat "$dir/wrong.out")"
    done
    echo "ok: a binary for another processor or system is refused"
}

client() {
    local client=$cross/x86_64-unknown-linux-gnu/debug/platformd url output
    with_tools cargo zigbuild --locked -q --no-default-features --target x86_64-unknown-linux-gnu
    url=127.0.0.1:$(free_port)
    "$binary" dev --data-dir "$dir/dev" --http "$url" --dns off --runtime process >"$dir/dev.log" 2>&1 &
    pids+=($!)
    wait_for 60 "the client reaches the cluster" "$client" ps --url "$url"
    printf '%s\n' 'id: /clock' 'cmd: echo tick; exec sleep 600' >"$dir/clock.yaml"
    "$client" deploy --url "$url" "$dir/clock.yaml" >/dev/null
    wait_for 30 "the client reads the log" eval "'$client' logs --url $url clock | grep tick"
    "$client" backup save --url "$url" "$dir/backup" >/dev/null
    "$binary" backup verify "$dir/backup" | grep -E '^Apps: +1$' >/dev/null || fail "the backup lacks the app"
    "$client" delete --url "$url" --yes clock >/dev/null
    echo "ok: the client alone deploys, reads a log and saves a backup"
    ! output=$("$client" dev 2>&1) && [[ $output == *"needs Linux"* ]] || fail "dev printed: $output"
    echo "ok: $output"
}

# Without instructions that the oldest 64-bit Arm processors lack.
emulate() {
    local sysroot=$tools/conda/aarch64-conda-linux-gnu/sysroot
    cat >"$dir/arm" <<SCRIPT
#!/bin/sh
# An agent starts its own binary again, which needs an emulator in the kernel.
case \$1 in agent | dev) exec '$binary' "\$@" ;; esac
exec qemu-aarch64 -cpu cortex-a53 -L '$sysroot' '$dir/aarch64-unknown-linux-gnu/bin/platformd' "\$@"
SCRIPT
    chmod +x "$dir/arm"
}

start_master() { # start_master NUMBER: the first one is the one for Arm
    local programs=("$dir/arm" "$binary" "$binary")
    "${programs[$1]}" master --data-dir "$dir/master$1" --http "${http[$1]}" --cluster "${cluster[$1]}" --dns off \
        --masters "$(IFS=, && echo "${cluster[*]}")" --cluster-secret-file "$dir/cluster.secret" >>"$dir/master$1.log" 2>&1 &
    masters[$1]=$!
    pids+=($!)
}
put() { "$dir/arm" kv put --url "${http[0]}" "$1" "$2"; }
has_copy() { [ "$(curl -fsS "http://${http[$1]}/v1/kv/$2?stale&raw")" = "$3" ]; }
kill_master() { kill -KILL "${masters[$1]}" && wait "${masters[$1]}" 2>/dev/null || true; }

arm() {
    local http=() cluster=() masters=() n opened
    package aarch64-unknown-linux-gnu
    emulate
    (umask 077 && "$dir/arm" secret create >"$dir/cluster.secret")
    for n in 0 1 2; do http[n]=127.0.0.1:$(free_port) cluster[n]=127.0.0.1:$(free_port); done
    for n in 0 1 2; do start_master "$n"; done
    wait_for 90 "three masters store a key" put first 1
    for n in 0 1 2; do wait_for 30 "master $n has the key" has_copy "$n" first 1; done
    kill_master 1
    wait_for 60 "the master for Arm is one of a majority" put second 2
    # Master 1 lacks that key, so only the master for Arm can lead, with the log that it reads from its disk.
    kill_master 2
    kill_master 0
    start_master 0
    start_master 1
    wait_for 90 "the master for Arm leads" put third 3
    wait_for 30 "it sends its log" has_copy 1 second 2
    curl -fsS "http://${http[1]}/v2/leader" | grep -F ":${http[0]#*:}\"" >/dev/null || fail "another master leads"
    echo "ok: the master for Arm forms a quorum with those for x86-64, and leads them after a restart"
    for n in 0 1; do kill_master "$n"; done

    PLATFORMD_TEST_BINARY=$dir/arm cargo test --locked -q --workspace --features testkit --test it -- \
        ::opens_data >"$dir/golden.out" 2>&1 || fail "$(cat "$dir/golden.out")"
    # cargo also succeeds if no test has that name.
    opened=$(grep -oP 'ok\. \K[1-9][0-9]*(?= passed)' "$dir/golden.out") || fail "no test ran: $(cat "$dir/golden.out")"
    "$dir/arm" backup verify tests/it/golden/log/level-2.backup >/dev/null
    echo "ok: it opens $opened data directories of earlier releases, and the golden backup"
}

old_system() {
    local root=$dir/x86_64-unknown-linux-gnu.deb name=platformd-test-cross-$$
    docker info >/dev/null 2>&1 || not_run "Docker is not available"
    package x86_64-unknown-linux-gnu
    mkdir -p "$root"/{bin,lib64,tmp}
    # This release resolves names with a library of its own.
    (cd "$tools/conda/x86_64-conda-linux-gnu/sysroot/lib64" &&
        cp -L -t "$root/lib64" ld-linux-x86-64.so.2 lib{c,m}.so.6 lib{dl,nss_files}.so.2 libpthread.so.0 lib{rt,util}.so.1)
    cp "$(command -v busybox)" "$root/bin/sh"
    ln "$root/bin/sh" "$root/bin/wget"
    cp examples/hello.json "$root"
    # shellcheck disable=SC2064 # The name is local.
    trap "docker rm -f $name >/dev/null 2>&1 || true; docker rmi $name >/dev/null 2>&1 || true; stop" EXIT
    tar -c -C "$root" . | docker import - "$name" >/dev/null
    docker run --pull never --network none --name "$name" "$name" platformd dev /hello.json >"$dir/old.log" 2>&1 &
    pids+=($!)
    wait_for 60 "the app answers" docker exec "$name" wget -qO- http://127.0.0.1:10000
    echo "ok: the package for x86-64 runs an app on $(docker exec "$name" /lib64/libc.so.6 | sed -n 1p)"
    docker rm -f "$name" >/dev/null
}

mac() {
    local target headers libraries
    for target in {aarch64,x86_64}-apple-darwin; do
        package "$target"
        headers=$("$tools"/conda/lib/rustlib/x86_64-unknown-linux-gnu/bin/llvm-objdump --macho --private-headers "$dir/$target/bin/platformd")
        grep -qx ' *minos 11.0' <<<"$headers" || fail "$target is not for macOS 11: $(grep minos <<<"$headers")"
        # Apple silicon runs nothing without a signature, which may be anybody's.
        [[ $target == x86_64* || $headers == *LC_CODE_SIGNATURE* ]] || fail "$target has no signature"
        libraries=$(grep -oP '^ +name \K\S+' <<<"$headers")
        ! grep -v '^/usr/lib/' <<<"$libraries" || fail "$target links more than the system's libraries"
        echo "ok: the client links for $target and macOS 11, with $(xargs <<<"$libraries")"
    done
}

install_tools
parts=("$@")
[ $# != 0 ] || parts=(workflow client arm old_system mac)
for part in "${parts[@]}"; do
    case $part in
    workflow) workflow ;;
    client) client ;;
    arm) arm ;;
    old_system) old_system ;;
    mac) mac ;;
    *) fail "unknown part '$part'; expected workflow, client, arm, old_system or mac" ;;
    esac
done
echo "all checks passed"
