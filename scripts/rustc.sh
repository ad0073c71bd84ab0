#!/bin/sh
# Cargo runs the compiler through this script for the workspace's own crates: see .cargo/config.toml.
#
# A profile gives a package's tests the optimization level of its library. Most tests run for less
# time than optimizing them takes, so this script turns it off for test binaries with debug assertions.
# The two that compute for minutes are the exceptions.
case ${CARGO_CRATE_NAME:-} in
  model | simulations) exec "$@" ;;
esac
case " $* " in
  *" --test "*"debug-assertions=on "* | *"debug-assertions=on"*" --test "*) exec "$@" -C opt-level=0 ;;
esac
exec "$@"
