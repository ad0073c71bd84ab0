#!/usr/bin/env bash
# Runs a cluster on this machine until Ctrl-C: scripts/local-cluster.sh [FILE] [DATA]
set -euo pipefail
cd "$(dirname "$0")/.."
file=${1:-cluster-configs/one-region.toml}
# One directory per cluster file, since a node rejects the data of another cluster.
data=${2:-ratequeue-cluster/$(basename "$file" .toml)}
scripts/build.sh
exec target/quick/ratequeue cluster up --cluster "$file" --data "$data"
