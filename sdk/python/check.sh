#!/usr/bin/env bash
# Checks the Python package: format, lints, types, tests against real nodes. Takes three minutes, and up to one more the
# first time. Needs CPython 3.11 or newer with venv, Node.js for pyright, and PyPI when .venv is not up to date.
# The server's binary: RATEQUEUE_BIN, else target/debug/ratequeue of this repository, else target/release/ratequeue.
set -euo pipefail
cd "$(dirname "$0")"

root=$(cd ../.. && pwd)
for binary in "${RATEQUEUE_BIN:-}" "$root/target/debug/ratequeue" "$root/target/release/ratequeue"; do
  [ -x "$binary" ] && break
done
if [ ! -x "$binary" ]; then
  echo "check.sh: no ratequeue binary: run cargo build, or set RATEQUEUE_BIN" >&2
  exit 1
fi

work=$(mktemp -d)
jobs=()
stop() {
  # The tests end the nodes that they started, so they are waited for.
  for job in ${jobs[@]+"${jobs[@]}"}; do kill "$job" 2>/dev/null || true; done
  wait
  rm -rf "$work"
}
trap stop EXIT
# A copy, so that a build in the meantime does not change what is tested.
cp "$binary" "$work/ratequeue"
export RATEQUEUE_BIN="$work/ratequeue"

./install.sh

# Tests wait most of the time, so three lanes go on side by side. The suites that are about time are in the first, one after the other:
# a client that gets no processor loses its place in the queue, as it must.
beside=(
  "tests/test_failover.py tests/test_conformance.py tests/test_cut.py tests/test_hung.py"
  "tests/test_package.py tests/test_extras.py tests/test_ends.py"
)
for nth in "${!beside[@]}"; do
  .venv/bin/python -m pytest -s -p no:cacheprovider ${beside[nth]} >"$work/$nth.txt" 2>&1 &
  jobs+=($!)
done

.venv/bin/python generate_sync.py --check
.venv/bin/ruff format --check --quiet .
.venv/bin/ruff check --quiet .
.venv/bin/mypy
.venv/bin/python -m pytest $(printf -- '--ignore %s ' ${beside[*]})

result=0
for job in "${jobs[@]}"; do wait "$job" || result=$?; done
jobs=()
cat "$work"/*.txt
exit "$result"
