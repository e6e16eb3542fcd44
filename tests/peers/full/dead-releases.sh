#!/bin/bash
# A release of a Compose service fails if its port stays closed, or if the HEALTHCHECK of its image fails. That check kills
# nothing later. Exits with 77 without Docker, or if a program is not installed and cannot be.
# shellcheck disable=SC2317
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/peers/common.bash
. tests/peers/registry.bash
. tests/peers/full/one-service.bash

image_check='HEALTHCHECK --interval=1s --retries=1 CMD echo no table; test -e /tmp/up'
image web:port 'exec httpd -f -p 8081'
image web:1 'touch /tmp/up; echo 1 >/tmp/version; exec httpd -f -p 8080 -h /tmp' "$image_check"
image web:sick 'echo sick >/tmp/version; exec httpd -f -p 8080 -h /tmp' "$image_check"

fails() { # fails TEXT NAME:TAG [KEY...]
    deploy 6 "${@:2}"
    printed "$1"
}
check "a first release on the wrong port fails" fails 'nothing listens on port 8080' web:port
check "a right one succeeds" deploy 0 web:1
check "the wrong port fails despite a check" fails 'nothing listens on port 8080' web:port 'healthcheck: {test: "true"}'
check "the check of the image fails a release" fails 'its output ends with: no table' web:sick
check "the old version still serves" soon serves web /version 1

container() { docker ps -q --filter "label=platformd.task=$(task web)" "$@"; }
is_unhealthy() { [ -n "$(container --filter health=unhealthy)" ]; }
kills_nothing() {
    local before
    before=$(task web)
    docker exec "$(container)" rm /tmp/up
    soon is_unhealthy
    deploy 0 web:1
    [ "$(task web)" = "$before" ]
}
check "that check kills nothing later" kills_nothing
check "a file can turn it off" deploy 0 web:sick 'healthcheck: {disable: true}'
finish
