#!/usr/bin/env bash
# Runs the tests of all crates, and other targets of the Makefile meanwhile: scripts/test.sh [TARGET...]
# With cargo-nextest, which keeps the machine busy, and else with cargo test, which takes twice as long.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo=${CARGO:-cargo}
"$cargo" build --workspace --all-targets --locked
if ! "$cargo" nextest --version >/dev/null 2>&1; then
  "$cargo" test --workspace --locked
  [ $# = 0 ] || make "$@"
  exit
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# What was built is run by what is said of it here: nobody waits for a lock of cargo then.
"$cargo" nextest list --workspace --locked --list-type binaries-only --message-format json >"$work/tests.json"
"$cargo" metadata --locked --format-version 1 >"$work/packages.json"
run=("$cargo" nextest run --binaries-metadata "$work/tests.json" --cargo-metadata "$work/packages.json" --test-threads $((5 * $(nproc) / 2)))
[ $# = 0 ] || run=(scripts/meanwhile.sh "$*" "${run[@]}")
"${run[@]}"
