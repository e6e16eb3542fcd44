#!/bin/bash
# Tests common.bash: each check must fail when its command fails, whatever the command prints.
# shellcheck disable=SC2016 # The inner shell expands the cases.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash

# Runs CODE as a script of its own. This does not use the checks that it tests.
ends_with() { # ends_with STATUS PATTERN CODE
    local output status=0
    output=$(bash -c "set -euo pipefail; source tests/peers/common.bash; $3" case 2>&1) || status=$?
    # shellcheck disable=SC2053 # It is a pattern.
    [[ $status == "$1" && $output == $2 ]] || fail "$3: expected status $1 and '$2', got $status and '$output'"
}

ends_with 0 'ok: it' 'expect it a sh -c "echo a; echo warning >&2"'
ends_with 0 'ok: it' 'expect it a cat <<<a'
ends_with 1 "error: it: expected 'a', got 'b'" 'expect it a echo b; echo not reached'
ends_with 1 "error: it: expected '[*]', got 'b'" 'expect it "*" echo b'
ends_with 1 'error: it: * status 1*' 'expect it "" false'
ends_with 1 'error: it: * status 3: a?the cause' 'expect it a sh -c "echo a; echo the cause >&2; exit 3"'
ends_with 1 'error: it: * status 1*' 'steps() { false; echo a; }; expect it a steps'
ends_with 1 'error: it: * status 1*' 'expect it 0 count_lines false'
ends_with 1 'error: it: * status 1*' 'expect it 0 count_matching a false'
ends_with 1 'error: it: * status 1*' 'expect it "" eval "false | cat"'
ends_with 1 '*a check needs a command*' 'expect it "" "$(false)"'
ends_with 0 'ok: it' 'expect it "" matching a /dev/null'
ends_with 1 'error: it: * status 1*No such file*' 'expect it "" matching a "$dir/missing"'

ends_with 0 'ok: it' 'expect_match it "a*c" sh -c "echo a; echo c >&2"'
ends_with 1 "error: it: expected 'a[*]', got 'b'" 'expect_match it "a*" echo b'
ends_with 1 'error: it: * status 1*' 'steps() { false; echo a; }; expect_match it "*" steps'
ends_with 0 'ok: it' 'expect_failure it "refused" sh -c "echo refused >&2; exit 2"'
ends_with 1 "error: it: expected 'refused', got ''" 'expect_failure it refused false'
ends_with 1 'error: it: * succeeded: refused' 'expect_failure it refused echo refused'
ends_with 1 'error: it: cannot run *' 'expect_failure it "*" no-such-program'

ends_with 1 '*a.log*the cause?error: it' 'echo the cause >"$dir/a.log"; fail it'
ends_with 1 'error: *: status 1 from: test a = b' 'steps() { test a = b; }; steps'
ends_with 1 'error: timed out: it; * the cause' 'wait_for 0 it sh -c "echo the cause; false"'
ends_with 77 'NOT RUN: case: the reason' 'not_run the reason'

ends_with 0 'agent --data-dir=*/b --dns=off --http=127.0.0.1:0 --masters=m --resources=ports:* --runtime=process --proxy on' \
    'binary=echo cluster_address=m; start_agent b --hostname= --proxy on; wait "${pid_of[b]}"; cat "$dir/b.log"'
start_master
start_agent
wait_for_agents 1
echo "the fixture detects failed commands, and starts a cluster"
