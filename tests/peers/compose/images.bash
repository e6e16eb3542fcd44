# Stand-ins for the public images that examples/compose and its guide name, made of Debian's programs. They have the users, volumes, variables
# and stop signals of the originals, but not their versions. Only load them into an engine that the script has started.
# shellcheck shell=bash disable=SC2154
image_path=/usr/local/bin:/usr/bin:/bin

start_image() { # start_image ROOT [USER]: the user has the id 999
    mkdir -p "$1"/{bin,etc,tmp,usr/local/bin}
    chmod 1777 "$1/tmp"
    add_programs "$1" "$(command -v busybox)" /usr/bin/setpriv
    local applet
    for applet in sh cat chmod chown id mkdir rm sleep; do ln -s "$(command -v busybox)" "$1/bin/$applet"; done
    printf '%s\n' root:x:0:0::/:/bin/sh nobody:x:65534:65534::/:/bin/false ${2:+"$2:x:999:999::/:/bin/sh"} >"$1/etc/passwd"
    printf '%s\n' root:x:0: nogroup:x:65534: ${2:+"$2:x:999:"} >"$1/etc/group"
}
add_programs() { # add_programs ROOT FILE...: with their libraries
    { printf '%s\n' "${@:2}" && { ldd "${@:2}" 2>/dev/null || true; } | awk '/^\t/ { for (i = 1; i <= NF; i++) if ($i ~ /^\//) print $i }'; } |
        sort -u | xargs cp --parents -L -t "$1"
}
# Adds an image to the archive for `docker load`, since `docker import` cannot set a stop signal.
add_image() { # add_image ROOT NAME CONFIG
    local layer=${1##*/}.tar config=${2//:/-}.json
    [ -e "$dir/images/$layer" ] || tar -C "$1" --numeric-owner -cf "$dir/images/$layer" .
    jq -n --argjson config "$3" --arg architecture "$(dpkg --print-architecture)" --arg digest "$(sha256sum <"$dir/images/$layer")" \
        '{os: "linux", $architecture, $config, rootfs: {type: "layers", diff_ids: ["sha256:" + $digest[:64]]}}' >"$dir/images/$config"
    echo "{\"Config\": \"$config\", \"RepoTags\": [\"$2\"], \"Layers\": [\"$layer\"]}"
}

make_python() {
    local root=$dir/python library version
    library=$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
    start_image "$root"
    add_programs "$root" /usr/bin/python3 "$library"/lib-dynload/_{hashlib,ssl}.*
    ln -s /usr/bin/python3 "$root/usr/local/bin/python"
    tar -c --exclude={'config-*',test,lib2to3,distutils,ensurepip,pydoc_data,unittest,asyncio,lib-dynload} -C / "${library#/}" | tar -x -C "$root"
    for version in 3.12 3.13; do
        add_image "$root" "python:$version-slim" '{"Env": ["PATH='"$image_path"'", "PYTHON_VERSION='$version'"], "Cmd": ["python3"]}'
    done
}

make_postgres() {
    local root=$dir/postgres home version
    home=$(printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort -V | tail -n 1)
    home=${home%/bin/initdb}
    start_image "$root" postgres
    add_programs "$root" "$home"/bin/{postgres,initdb,pg_ctl,pg_isready,psql,pg_dump,pgbench} "$home"/lib/{plpgsql,dict_snowball,amcheck}.so
    tar -c --exclude=man -C / "usr/share/postgresql/${home##*/}" usr/share/zoneinfo/{UTC,Etc} | tar -x -C "$root"
    install -d -o 999 -g 999 -m 1777 "$root"/var/lib/postgresql{,/data} "$root/var/run/postgresql"
    install tests/peers/compose/postgres-entrypoint.sh "$root/usr/local/bin/docker-entrypoint.sh"
    for version in 17.5 17.6; do
        add_image "$root" "postgres:$version" '{"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["postgres"], "StopSignal": "SIGINT",
            "Env": ["PATH='"$image_path:$home"'/bin", "PGDATA=/var/lib/postgresql/data", "PG_VERSION='$version'"],
            "Volumes": {"/var/lib/postgresql/data": {}}, "ExposedPorts": {"5432/tcp": {}}}'
    done
}

make_redis() {
    local root=$dir/redis
    start_image "$root" redis
    add_programs "$root" /usr/bin/redis-{server,cli,benchmark}
    install -d -o 999 -g 999 "$root/data"
    cat >"$root/usr/local/bin/docker-entrypoint.sh" <<'SCRIPT'
#!/bin/sh
[ "$1" = redis-server ] || exec "$@"
chown -R redis . && exec /usr/bin/setpriv --reuid redis --regid redis --clear-groups "$@" --protected-mode no
SCRIPT
    chmod +x "$root/usr/local/bin/docker-entrypoint.sh"
    add_image "$root" redis:7.4 '{"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["redis-server"], "Env": ["PATH='"$image_path"'"],
        "WorkingDir": "/data", "Volumes": {"/data": {}}, "ExposedPorts": {"6379/tcp": {}}}'
}

make_busybox() {
    start_image "$dir/busybox"
    ln -s "$(command -v busybox)" "$dir/busybox/bin/tar"
    ln -s "$(command -v busybox)" "$dir/busybox/bin/gzip"
    add_image "$dir/busybox" busybox:latest '{"Env": ["PATH='"$image_path"'"], "Cmd": ["sh"]}'
}

load_images() { # load_images MACHINE...
    local number
    mkdir "$dir/images"
    { make_python; make_postgres; make_redis; make_busybox; } >"$dir/images/entries"
    jq --slurp . "$dir/images/entries" >"$dir/images/manifest.json"
    for number in "$@"; do tar -C "$dir/images" -c . | on "$number" docker load --quiet >/dev/null; done
    rm -r "$dir"/{images,python,postgres,redis,busybox}
}
