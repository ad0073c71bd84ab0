#!/usr/bin/env bash
# The schedule of `make test`. Each `{ ... } &` is a lane, and only the first runs cargo.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/stages.sh

stage install make install-tests &
install=$!
stage build make debug-build
require build
{
  stage rust-build make test-rust-build
  stage rust make test-rust
} &
rust=$!

wait "$install"
require install
{
  stage python make test-python
  stage compat make test-compat
  stage docs make test-docs
  stage dashboard make test-dashboard
} &
{
  stage typescript make test-typescript
  stage conformance make test-conformance
} &

# These tests run cargo too.
wait "$rust"
stage ci make test-ci
finish
