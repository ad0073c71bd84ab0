#!/usr/bin/env bash
# The compiler, which also lints what it compiles: cargo clippy would go through everything once more. Called by cargo, for make check.
# Cargo optimizes the tests of a crate like its library. For these that takes longer than they run, and the benchmark is not run at all.
case "${CARGO_PKG_NAME:-} ${CARGO_CRATE_NAME:-} $*" in
  "ratequeue-raft "*" --test "* | "ratequeue-link "*" --test "* | "ratequeue-limiter decision "*) set -- "$@" -C opt-level=0 ;;
esac
# Tables of lines cost time to make and to link, and a panic names its line without them.
exec clippy-driver "$@" -D warnings -C debuginfo=0
