#!/usr/bin/env bash
# Measures the core alone, then a program beside its peers: scripts/bench/run.sh [FLAGS OF peers.py]
set -euo pipefail
cd "$(dirname "$0")/../.."

scripts/setup.sh bench
${CARGO:-cargo} bench --locked -p ratequeue-limiter --bench decision -- --ratios >target/decisions
exec scripts/bench/peers.py --decisions target/decisions "$@"
