#!/usr/bin/env bash
# The schedule of `make test`. Each `{ ... } &` is a lane, and only the first runs cargo.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/stages.sh

stage build make debug-build &
{
  stage install make install-tests
  stage dashboard make test-dashboard
} &
wait
require build install

{
  stage rust-build make test-rust-build
  stage rust make test-rust
  stage ci make test-ci
} &
{
  stage python make test-python
  stage docs make test-docs
} &
{
  stage typescript make test-typescript
  stage compat make test-compat
} &
finish
