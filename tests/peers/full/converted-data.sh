#!/bin/bash
# A failed version of a service with data is replaced by the old one only if it has changed no file: a web app with uploads
# goes back after a typo and on the wrong port, and a version that has converted SQLite stays. A first import is not ready early.
# Exits with 77 without Docker, or if a program is not installed and cannot be.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash
. tests/peers/registry.bash
. tests/peers/full/one-service.bash

volume='volumes: ["data:/data"]'

image web:1 '[ -e /data/photo ] || echo cat >/data/photo; exec httpd -f -p 8080 -h /data'
image web:typo 'cat /data/photo; exec htpd -f -p 8080 -h /data'
image web:port 'cat /data/photo; exec httpd -f -p 8081 -h /data'
check "a web app with uploads starts" deploy 0 web:1 "$volume"

goes_back() { # goes_back TAG TEXT
    deploy 6 "web:$1" "$volume"
    printed "$2"
    soon serves web /photo cat
    has /v2/apps/web/app '.app.container.docker.image | endswith(":1")'
    [ -z "$(docker ps -q --filter status=paused --filter "label=platformd.agent=$(cat "$dir/agent.id")")" ]
}
check "it goes back after a typo" goes_back typo 'htpd: not found'
check "it goes back from the wrong port" goes_back port 'had changed no data'

data() { find "$dir/dev" -path "*/volumes/$1.*/data" -type d; } # data NAME

image import:1 'httpd -f -p 127.0.0.1:8080 & sleep 15; kill $!; wait; touch /data/rows; exec httpd -f -p 8080' 'EXPOSE 8080'
awaits_import() {
    ports='[]' deploy 0 import:1 "$volume" 'healthcheck: {test: "nc 127.0.0.1 8080 </dev/null", interval: 1s}'
    printed 'listens only on loopback'
    [ -e "$(data import)/rows" ]
}
check "a check that passes on loopback does not end a first import" awaits_import

image notes:1 "echo 1 >>/data/starts
sqlite3 /data/db 'CREATE TABLE IF NOT EXISTS notes (text); INSERT INTO notes VALUES (1)'
exec httpd -f -p 8080 -h /data"
# shellcheck disable=SC2016 # The shell of the container expands it.
image notes:2 'sqlite3 /data/db "ALTER TABLE notes RENAME TO posts" || exit 1
for row in $(seq 30); do sqlite3 /data/db "INSERT INTO posts VALUES ($row)"; sleep 1; done
echo the conversion has failed >&2
exit 1'
check "a service with SQLite starts" deploy 0 notes:1 "$volume"

has_converted() { [ "$(sqlite3 "$(data notes)/db" 'SELECT count(*) FROM posts')" = 31 ]; }
stays() {
    deploy 6 notes:2 "$volume"
    patience=60 soon has_converted
    soon fails_with notes/app 'status 1'
    has /v2/apps/notes/app '.app.container.docker.image | endswith(":2")'
    [ "$(cat "$(data notes)/starts")" = 1 ]
}
check "a version that converts it for 30 s and then fails is not replaced by the old one" stays
finish
