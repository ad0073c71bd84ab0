#!/usr/bin/env bash
# Plays the cases of this directory through every client.
#
#   check.sh test                the quick cases
#   check.sh slow                the cases marked slow
#   check.sh order reverse|SEED  the quick cases in reverse, or shuffled by a number
#
# Further arguments go to pytest.
# The server is RATEQUEUE_BIN, or target/debug/ratequeue. `make debug-build` builds it, and the Rust worker.
set -euo pipefail
cd "$(dirname "$0")"

case ${1:-}:${2:-} in
  test:*) selection=(-m "not slow" "${@:2}") ;;
  slow:*) selection=(-m slow "${@:2}") ;;
  order:reverse) selection=(-m "not slow" --reverse "${@:3}") ;;
  order:[0-9]*) selection=(-m "not slow" --random-order-bucket module --random-order-seed "${@:2}") ;;
  *) echo "usage: check.sh test | slow | order reverse|SEED [pytest arguments]" >&2; exit 2 ;;
esac

../python/install.sh
../typescript/check.sh build
export RATEQUEUE_BIN=${RATEQUEUE_BIN:-$(cd ../.. && pwd)/target/debug/ratequeue}
# On the real clock, most of a case is waiting.
parallel=()
[ "$(uname -sm)" = "Linux x86_64" ] && [ "${RATEQUEUE_TEST_CLOCK:-}" != real ] || parallel=(--numprocesses 8)
exec ../python/.venv/bin/python -B -m pytest -p no:cacheprovider ${parallel[@]+"${parallel[@]}"} "${selection[@]}"
