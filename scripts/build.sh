#!/usr/bin/env bash
# Builds the server for `make run`, `make demo` and `make cluster`, as target/quick/ratequeue.
# That path is a link to the development build, whose libraries the tests share.
set -euo pipefail
cd "$(dirname "$0")/.."
"${CARGO:-cargo}" build --locked
mkdir -p target/quick
ln -sf ../debug/ratequeue target/quick/ratequeue
