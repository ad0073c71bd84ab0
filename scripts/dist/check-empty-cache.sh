#!/usr/bin/env bash
# Checks that the image's files, whose license list every package includes, can be built with an empty
# Cargo cache, as in `docker build`. It downloads the crates again, and compiles nothing.
set -euo pipefail
cd "$(dirname "$0")/../.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The configuration may name a mirror of the registry.
config=${CARGO_HOME:-$HOME/.cargo}/config.toml
[ ! -f "$config" ] || install -D -t "$work/cargo" "$config"

CARGO_HOME=$work/cargo CARGO_TERM_QUIET=true scripts/dist/image.sh "${RATEQUEUE_BIN:-target/debug/ratequeue}" "$work/image"
grep -q '^tokio [0-9.]* (MIT)$' "$work/image/licences/THIRD-PARTY.txt"
echo "ok      image: builds with an empty Cargo cache"
