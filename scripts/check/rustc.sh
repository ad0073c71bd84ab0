#!/usr/bin/env bash
# The compiler, which also lints what it compiles: cargo clippy would go through everything once more. Called by cargo, for make check.
# Tables of lines cost time to make and to link, and a panic names its line without them.
exec clippy-driver "$@" -D warnings -C debuginfo=0
