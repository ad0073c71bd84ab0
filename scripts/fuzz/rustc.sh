#!/usr/bin/env bash
# The compiler, with what libFuzzer needs to see which way a program goes. Called by cargo, for scripts/fuzz.sh.
# Some crates are optimized for the nodes of the tests. Without that they compile in a quarter of the time, for fewer inputs a second.
exec "$@" -Copt-level=0 --cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares
