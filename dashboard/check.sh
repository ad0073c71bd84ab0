#!/usr/bin/env bash
# Checks the dashboard: dashboard/check.sh [lint | test]
#
#   lint   the linter and the type checker
#   test   the unit tests, and that the committed dist matches a fresh build
set -euo pipefail
cd "$(dirname "$0")"

command -v npm >/dev/null || { echo "check.sh: npm is missing: install Node.js 20.19 or newer" >&2; exit 1; }
./install.sh

if [ "${1:-}" != test ]; then
  npm run --silent lint
  npm run --silent types
fi
[ "${1:-}" != lint ] || exit 0

# The tests change no shared state, so they share one thread and its loaded modules.
npm run --silent test -- --pool=threads --no-isolate --maxWorkers=1 --testTimeout=60000
fresh=$(mktemp -d)
trap 'rm -rf "$fresh"' EXIT
DASHBOARD_OUT="$fresh/dist" npm run --silent build -- --logLevel warn
if ! diff -rq dist "$fresh/dist" >&2; then
  echo "check.sh: dist does not match the sources: run npm run build, and commit it" >&2
  exit 1
fi
