#!/usr/bin/env bash
# Builds the static binary and prints its path: scripts/dist/program.sh [--quick | --plain]
#
# A release uses profile-guided optimization, so it is compiled twice. --plain is an ordinary release
# build, and --quick links the debug build of the tests.
set -euo pipefail
cd "$(dirname "$0")/../.."

dist=$PWD/target/dist
# At the same place each time: cargo keeps a program for each line that it is given.
mkdir -p "$dist"
cc -O2 -c scripts/dist/static.c -o "$dist/static.o"
# libc.a once more: the linker looks in the order of the line.
static=(-C target-feature=+crt-static -C link-args="-Wl,--wrap=dlsym $dist/static.o -l:libc.a")
program=(--locked --package ratequeue --bin ratequeue)

if [ "${1:-}" = --quick ]; then
  # `rustc`: the libraries are those of every other build, and the program alone is linked anew.
  # --emit keeps cargo from replacing target/debug/ratequeue, which other tests may be running.
  ${CARGO:-cargo} rustc "${program[@]}" -- "${static[@]}" --emit "link=$dist/quick" >&2
  echo target/dist/quick
  exit
fi

if [ "${1:-}" = --plain ]; then
  ${CARGO:-cargo} rustc --release "${program[@]}" -- "${static[@]}" >&2
  echo target/release/ratequeue
  exit
fi

tools=$(rustc --print target-libdir)/../bin
[ -x "$tools/llvm-profdata" ] || rustup component add llvm-tools >&2 ||
  { echo "program.sh: llvm-profdata is missing: rustup component add llvm-tools" >&2; exit 1; }
target=$(uname -m)-unknown-linux-gnu

# build FOLDER FLAGS [FLAGS OF THE PROGRAM...]: flags for all libraries, which have a folder of their own for that.
build() {
  # With --target build scripts are compiled without the flags.
  CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 RUSTFLAGS=$2 CARGO_TARGET_DIR=$dist/$1 \
    ${CARGO:-cargo} rustc --release "${program[@]}" --target "$target" -- "${@:3}" >&2
}

build watched "-C profile-generate=$dist/seen"
watched=$dist/watched/$target/release/ratequeue
# The same program does the same again.
if [ ! "$dist/seen.profdata" -nt "$watched" ]; then
  rm -rf "$dist/seen"
  scripts/bench/usual.py --binary "$watched" >&2
  "$tools/llvm-profdata" merge -o "$dist/seen.profdata" "$dist/seen"
fi
build program "-C profile-use=$dist/seen.profdata" "${static[@]}"
echo "$dist/program/$target/release/ratequeue"
