#!/usr/bin/env bash
# Feeds every decoder of bytes from outside with what libFuzzer makes up: scripts/fuzz.sh [SECONDS, of each: 10] [TARGET...]
# 0 seconds: builds the fuzzers, and no more.
# What was found to lead somewhere stays in target/fuzz/TARGET, and is where the next run begins. What panics is kept beside it.
set -euo pipefail
cd "$(dirname "$0")/.."

seconds=${1:-10}
shift || true
targets=("$@")
[ ${#targets[@]} -gt 0 ] || mapfile -t targets < <(basename -s .rs -a tests/fuzz/targets/*.rs)

# Only our own crates are watched, so that all others are as the tests have built them: that is why the whole workspace is named.
RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/fuzz/rustc.sh "${CARGO:-cargo}" build --locked --workspace --features ratequeue-fuzz/libfuzzer \
  "${targets[@]/#/--bin=}"

[ "$seconds" != 0 ] || exit 0
for target in "${targets[@]}"; do
  folder=target/fuzz/$target
  mkdir -p "$folder"
  printf '%s: ' "$target"
  "${CARGO_TARGET_DIR:-target}/debug/$target" "$folder" "tests/fuzz/seeds/$target" -max_total_time="$seconds" -max_len=4096 -timeout=5 -rss_limit_mb=1024 \
    -artifact_prefix="$folder-panic-" -print_final_stats=1 2>"$folder.log" || { tail -n 40 "$folder.log"; exit 1; }
  grep -oE 'number_of_executed_units: [0-9]+' "$folder.log"
done
