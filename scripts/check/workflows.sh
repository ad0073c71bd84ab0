#!/usr/bin/env bash
# Checks .github/workflows with actionlint, which it installs from conda-forge if that is needed.
set -euo pipefail
cd "$(dirname "$0")/../.."

tools=$PWD/target/tools/actionlint
actionlint=$(command -v actionlint || echo "$tools/bin/actionlint")
if [ ! -x "$actionlint" ]; then
  command -v micromamba >/dev/null || { echo "workflows: install actionlint, or micromamba" >&2; exit 1; }
  micromamba create --yes --quiet --prefix "$tools" --override-channels --channel conda-forge actionlint >/dev/null
fi
"$actionlint" .github/workflows/*.yml
