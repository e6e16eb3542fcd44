#!/bin/bash
# Sends the output of a task to rsyslog, with and without TLS, and checks what it writes. Exits with 77 if rsyslog is not
# installed and cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
. tests/peers/common.bash

has_rsyslog() { command -v rsyslogd >/dev/null && compgen -G '/usr/lib/*/rsyslog/lmnsd_gtls.so' >/dev/null; }
install_from_debian has_rsyslog rsyslog rsyslog-gnutls ||
    not_run "rsyslog is not installed (apt-get install rsyslog rsyslog-gnutls)"

new_certificate() { # new_certificate NAME OPTION...
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj "/CN=$1" \
        -keyout "$dir/$1.key" -out "$dir/$1.pem" "${@:2}" 2>"$dir/openssl.log"
}
new_certificate ca
new_certificate server -CA "$dir/ca.pem" -CAkey "$dir/ca.key" -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=IP:127.0.0.1

start_master

is_listening() { (exec 3<>"/dev/tcp/127.0.0.1/$1"); }
# Starts an rsyslog that writes to NAME.txt, and an agent that sends to it. Runs a job on that agent.
send() { # send NAME GLOBAL_SETTINGS MODULE_SETTINGS SCHEME OPTIONS
    local port
    port=$(free_port)
    cat >"$dir/$1.conf" <<CONF
global(workDirectory="$dir" $2)
module(load="imtcp" $3)
template(name="line" type="string" string="%app-name% %syslogseverity-text% %msg%\n")
ruleset(name="tasks") { action(type="omfile" file="$dir/$1.txt" template="line") }
input(type="imtcp" address="127.0.0.1" port="$port" ruleset="tasks")
action(type="omfile" file="$dir/$1-messages.log")
CONF
    rsyslogd -n -f "$dir/$1.conf" -i "$dir/$1.pid" >"$dir/$1-rsyslog.log" 2>&1 &
    pids+=($!)
    wait_for 60 "rsyslog" is_listening "$port"
    start_agent "$1-agent" --hostname= --attributes "sink:$1" --log-sink "$4://127.0.0.1:$port$5"
    curl -fsS -o /dev/null -H 'Content-Type: application/json' "$PLATFORMD_URL/v1/jobs" -d @- <<JSON
{"id": "$1", "run": {"cmd": "sh $dir/write.sh", "cpus": 0.1, "mem": 32, "disk": 0,
 "placement": {"constraints": [{"attribute": "sink", "operator": "IS", "value": "$1"}]}}}
JSON
    curl -fsS -o /dev/null -X POST "$PLATFORMD_URL/v1/jobs/$1/runs"
}
# A line of 40,000 bytes, some of which are escaped in JSON or form one character.
cat >"$dir/write.sh" <<'SCRIPT'
echo error >&2
yes '0123456"€12345678' | head -n 2000 | tr '\n' x
printf '\nlast\n'
SCRIPT

# Fails unless every message is JSON, has its app, and has the severity of its stream.
check() { # check NAME MESSAGES_OF_LONG_LINE
    wait_for 60 "last line of $1" grep -q '"message":"last"' "$dir/$1.txt"
    # Lines keep their order only within a stream.
    wait_for 60 "line on stderr of $1" grep -q '"message":"error"' "$dir/$1.txt"
    python3 - "$dir/$1.txt" "$1" "$2" <<'PYTHON'
import json
import sys

file, name, count = sys.argv[1:]
texts = {"stdout": [], "stderr": []}
for line in open(file, encoding="utf-8", errors="replace"):
    app, severity, message = line.split(" ", 2)
    assert name in app, f"{name}: a message without its app: {line[:80]}"
    document = json.loads(message)
    assert severity == {"stdout": "info", "stderr": "err"}[document["stream"]], f"{name}: {line[:200]}"
    texts[document["stream"]].append(document["message"])
*parts, last = texts["stdout"]
assert "".join(parts) == '0123456"€12345678x' * 2000, f"{name}: the long line is damaged"
found = (len(parts), last, texts["stderr"])
assert found == (int(count), "last", ["error"]), f"{name}: parts, last line and stderr are {found}"
PYTHON
}

large='maxMessageSize="200k"'
send plain "$large" '' syslog ''
check plain 1

# rsyslog's default limit.
send small '' '' syslog '?max-message-bytes=8096'
check small 6

certificates="$large defaultNetstreamDriverCAFile=\"$dir/ca.pem\" defaultNetstreamDriverCertFile=\"$dir/server.pem\"
    defaultNetstreamDriverKeyFile=\"$dir/server.key\""
tls='streamDriver.name="gtls" streamDriver.mode="1" streamDriver.authMode'
send tls "$certificates" "$tls=\"anon\"" syslog+tls "?ca-file=$dir/ca.pem"
check tls 1

send untrusted "$certificates" "$tls=\"anon\"" syslog+tls ''
wait_for 60 "warning about the certificate" grep -q 'log sink unavailable.*TLS handshake failed' "$dir/untrusted-agent.log"
[ ! -s "$dir/untrusted.txt" ] || { echo "error: a server with an unknown certificate got lines" >&2; exit 1; }

echo "$(rsyslogd -v | awk 'NR == 1 { print $1, $2 }') got a line of 40,000 bytes whole, in valid parts, and over TLS"
