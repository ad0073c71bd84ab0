#!/usr/bin/env bash
# Runs a command, and makes targets of the Makefile with what it leaves of the processors: scripts/meanwhile.sh "TARGET..." COMMAND...
# Tests wait for half of their time. What the targets print comes after the command has ended; it fails when either does.
set -euo pipefail
cd "$(dirname "$0")/.."

read -ra targets <<<"$1"
log=$(mktemp)
# Beside other sessions, which the nodes of tests have, it is the session that is nice (sched(7), "The autogroup feature").
setsid bash -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null || true; exec nice -n 19 make "$@"' - "${targets[@]}" >"$log" 2>&1 &
making=$!
trap 'kill -- "-$making" 2>/dev/null || true; rm "$log"' EXIT

"${@:2}"
# Nobody is to be spared any more, and what else runs on the machine would starve it. Only root may take back a nice value.
{ echo 0 >"/proc/$making/autogroup"; } 2>/dev/null || true
ps -o pgid= -s "$making" | xargs -r renice --priority 0 --pgrp >/dev/null 2>&1 || true
result=0
wait "$making" || result=$?
cat "$log"
exit "$result"
