#!/usr/bin/env bash
# Runs one tier of the Rust tests: scripts/test.sh quick | system | timed | release
# `scripts/test.sh build` only compiles them.
#
# Each test is in the first of these tiers that matches:
#   release   the modules that tests/system.txt marks as such
#   timed     the name of the test, or of its module, starts with `timed`
#   system    the rest of tests/system.txt
#   quick     every other test
#
# Uses cargo-nextest where it is installed, and otherwise cargo test, which takes twice as long.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo=${CARGO:-cargo}
mapfile -t system_targets < <(sed -n 's/^target //p' tests/system.txt)
mapfile -t system_names < <(sed -n 's/^name //p' tests/system.txt)
mapfile -t release_names < <(sed -n 's/^release //p' tests/system.txt)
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

[ "${1:-}" != build ] || exec "$cargo" test --workspace --locked --no-run "${all[@]}"

if "$cargo" nextest --version >/dev/null 2>&1; then
  # Most tests wait more than they compute.
  run=("$cargo" nextest run --workspace --locked --test-threads $((5 * $(nproc) / 2)))
  is_release=$(printf 'test(~%s) | ' "${release_names[@]}"; echo 'none()')
  is_timed='test(/(^|::)timed(_|::)/)'
  is_system=$(printf 'binary(=%s) | ' "${system_targets[@]}"; printf 'test(~%s) | ' "${system_names[@]}"; echo 'none()')
  case ${1:-} in
    quick) exec "${run[@]}" "${quick[@]}" -E "not ($is_system | $is_timed | $is_release)" ;;
    system) exec "${run[@]}" "${all[@]}" -E "($is_system) - ($is_timed | $is_release)" ;;
    timed) exec "${run[@]}" "${all[@]}" -E "$is_timed - ($is_release)" ;;
    release) exec "${run[@]}" "${all[@]}" -E "$is_release" ;;
  esac
else
  run=("$cargo" test --workspace --locked --no-fail-fast)
  timed_names=(timed_ timed::)
  skip_release=("${release_names[@]/#/--skip=}")
  skips=("${skip_release[@]}" "${timed_names[@]/#/--skip=}")
  case ${1:-} in
    quick) exec "${run[@]}" "${quick[@]}" -- "${skips[@]}" "${system_names[@]/#/--skip=}" ;;
    system)
      "${run[@]}" "${system[@]}" -- "${skips[@]}"
      exec "${run[@]}" "${quick[@]}" -- "${skips[@]}" "${system_names[@]}"
      ;;
    timed) exec "${run[@]}" "${all[@]}" -- --test-threads=1 "${skip_release[@]}" "${timed_names[@]}" ;;
    release) exec "${run[@]}" "${all[@]}" -- --test-threads=1 "${release_names[@]}" ;;
  esac
fi
echo "usage: scripts/test.sh quick|system|timed|release|build" >&2
exit 2
