#!/usr/bin/env bash
# Runs one tier of the Rust tests: scripts/test.sh quick | system | nightly
# With a second argument `build`, it only compiles them.
#
# Each test is in the first of these tiers that matches:
#   nightly   its name starts with `nightly_`
#   system    its name or its module's starts with `slow`, or it is in one of the binaries below
#   quick     every other test
#
# Uses cargo-nextest where it is installed, and otherwise cargo test, which takes longer.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo=${CARGO:-cargo}
system_targets=(cluster crash_points model simulations)
mapfile -t quick_targets < <(
  "$cargo" metadata --locked --no-deps --format-version 1 | python3 -c '
import json, sys
targets = [target for package in json.load(sys.stdin)["packages"] for target in package["targets"]]
print(*sorted({target["name"] for target in targets if target["kind"] == ["test"]} - set(sys.argv[1:])), sep="\n")
' "${system_targets[@]}"
)
quick=(--lib "${quick_targets[@]/#/--test=}")
system=("${system_targets[@]/#/--test=}")
all=("${quick[@]}" "${system[@]}")

case "$*" in
  "quick build") exec "$cargo" test --workspace --locked --no-run "${quick[@]}" ;;
  "system build" | "nightly build") exec "$cargo" test --workspace --locked --no-run "${all[@]}" ;;
esac

if "$cargo" nextest --version >/dev/null 2>&1; then
  run=("$cargo" nextest run --workspace --locked --test-threads $((3 * $(nproc) / 2)))
  is_system=$(printf 'binary(=%s) | ' "${system_targets[@]}"; echo 'test(~::slow)')
  case "$*" in
    quick) exec "${run[@]}" "${quick[@]}" -E "not ($is_system | test(~nightly_))" ;;
    system) exec "${run[@]}" "${all[@]}" -E "($is_system) - test(~nightly_)" ;;
    nightly) exec "${run[@]}" "${all[@]}" -E "test(~nightly_)" ;;
  esac
else
  run=("$cargo" test --workspace --locked --no-fail-fast)
  case "$*" in
    quick) exec "${run[@]}" "${quick[@]}" -- --skip=nightly_ --skip=::slow ;;
    system)
      "${run[@]}" "${system[@]}" -- --skip=nightly_
      exec "${run[@]}" "${quick[@]}" -- --skip=nightly_ ::slow
      ;;
    nightly) exec "${run[@]}" "${all[@]}" -- --test-threads=1 nightly_ ;;
  esac
fi
echo "usage: scripts/test.sh quick|system|nightly [build]" >&2
exit 2
