#!/bin/sh
# Runs the `cmd` of a container, which is $1. The engine's init passes TERM to its child only, and ends the container with
# that child. So this script sends TERM to all processes, and ends after the last of them.
#
# The driver drops comments and joins the lines with semicolons. Except for `sleep`, the image needs no other program.

# Under another parent, there is no init, or `kill -1` would reach processes outside of the container.
[ "$PPID" = 1 ] || exec /bin/sh -c "$1"

# A command in the background would lose its input. It also starts with INT and QUIT ignored, which only bash can undo.
exec 3<&0
(trap - INT QUIT; exec /bin/sh -c "$1" <&3 3<&-) & main=$!
stopping=
trap 'trap "" TERM; signalled=1; stopping=1; kill -TERM -1' TERM
# shellcheck disable=SC2064
for name in HUP INT QUIT USR1 USR2 WINCH; do trap "signalled=1; kill -$name $main" "$name"; done
exec 2>/dev/null

# A signal interrupts `wait`.
while signalled=; wait "$main"; status=$?; [ "$signalled" ]; do :; done
while [ "$stopping" ] && kill -0 -1; do sleep 0.1 || sleep 1; done
exit "$status"
