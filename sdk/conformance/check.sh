#!/usr/bin/env bash
# Plays the cases of this directory through every client: check.sh test|slow [pytest arguments]
#
# The server is RATEQUEUE_BIN, or target/debug/ratequeue. `make debug-build` builds it, and the Rust worker.
set -euo pipefail
cd "$(dirname "$0")"

case ${1:-} in
  test) marks="not slow" ;;
  slow) marks=slow ;;
  *) echo "usage: check.sh test|slow [pytest arguments]" >&2; exit 2 ;;
esac

../python/install.sh
../typescript/check.sh build
export RATEQUEUE_BIN=${RATEQUEUE_BIN:-$(cd ../.. && pwd)/target/debug/ratequeue}
# On the real clock, most of a case is waiting.
parallel=()
[ "$(uname -sm)" = "Linux x86_64" ] && [ "${RATEQUEUE_TEST_CLOCK:-}" != real ] || parallel=(--numprocesses 8)
exec ../python/.venv/bin/python -B -m pytest -p no:cacheprovider -m "$marks" ${parallel[@]+"${parallel[@]}"} "${@:2}"
