#!/usr/bin/env bash
# Runs one tier of the Rust tests: scripts/test.sh quick | system
#
# tests/system.txt lists the system tier. Every other test is quick, so each test is in exactly one.
# Uses cargo-nextest where it is installed, and otherwise cargo test, which takes twice as long.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo=${CARGO:-cargo}
mapfile -t system_targets < <(sed -n 's/^target //p' tests/system.txt)
mapfile -t system_names < <(sed -n 's/^name //p' tests/system.txt)
mapfile -t quick_targets < <(
  "$cargo" metadata --locked --no-deps --format-version 1 | python3 -c '
import json, sys
targets = [target for package in json.load(sys.stdin)["packages"] for target in package["targets"]]
print(*sorted({target["name"] for target in targets if target["kind"] == ["test"]} - set(sys.argv[1:])), sep="\n")
' "${system_targets[@]}"
)
quick=(--lib "${quick_targets[@]/#/--test=}")
system=("${system_targets[@]/#/--test=}")
skips=()
for name in "${system_names[@]}"; do skips+=(--skip "$name"); done

if "$cargo" nextest --version >/dev/null 2>&1; then
  # Most tests wait more than they compute.
  run=("$cargo" nextest run --workspace --locked --test-threads $((5 * $(nproc) / 2)))
  filter=$(printf 'binary(=%s) | ' "${system_targets[@]}"; printf 'test(~%s) | ' "${system_names[@]}"; echo 'none()')
  case ${1:-} in
    quick) exec "${run[@]}" "${quick[@]}" -E "not ($filter)" ;;
    system) exec "${run[@]}" "${quick[@]}" "${system[@]}" -E "$filter" ;;
  esac
else
  run=("$cargo" test --workspace --locked --no-fail-fast)
  case ${1:-} in
    quick) exec "${run[@]}" "${quick[@]}" -- "${skips[@]}" ;;
    system) "${run[@]}" "${system[@]}"; exec "${run[@]}" "${quick[@]}" -- "${system_names[@]}" ;;
  esac
fi
echo "usage: scripts/test.sh quick|system" >&2
exit 2
