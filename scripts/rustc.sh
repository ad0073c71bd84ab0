#!/bin/sh
# Cargo runs the compiler through this script for the workspace's own crates: see .cargo/config.toml.
# It changes only the development build, in two ways that a profile cannot express. The reasons are in
# docs/internals/decisions/0080-one-development-build.md.
# Cargo does not notice an edit of this file, so run `cargo clean` after one.

# A wrapper such as sccache takes this script for the compiler, and asks for its version.
case $1 in -*) exec rustc "$@" ;; esac

case " $* " in
  *"debug-assertions=on "*) ;;
  *) exec "$@" ;;
esac

# Optimizing a test binary takes longer than running it. The two exceptions compute for minutes, and
# would take 1.4 to 1.8 times as long without ThinLTO in them and in the limiter.
case "${CARGO_CRATE_NAME:-} $* " in
  "model "* | "simulations "*) exec "$@" ;;
  *" --test "*) exec "$@" -C opt-level=0 ;;
  "ratequeue_limiter "*) exec "$@" ;;
esac

# By default, rustc runs ThinLTO within each optimized crate.
exec "$@" -C lto=off
