#!/usr/bin/env bash
# Checks the Python package. Without an argument, runs the first four stages.
#
#   check.sh lint    formatting, lints, types and generated code; needs no server
#   check.sh test    the quick tests; needs no privileges
#   check.sh slow    the tests marked slow; also needs redis-server, and Node.js for pyright
#   check.sh nightly the long tests that CI leaves out
#   check.sh order reverse|SEED  the quick tests in reverse, or shuffled by a number
#   check.sh frameworks    the real SDKs and frameworks, which it installs into .venv-frameworks, and then routes;
#                          also needs Node.js
#   check.sh routes        the newest SDKs have no route with a model that providers.json lacks
#   check.sh differential  programs with and without install(), on the oldest and newest libraries and with OpenTelemetry
#
# Further arguments go to pytest. Needs CPython 3.11 or newer with venv, and PyPI when .venv is out of date.
# The server binary is RATEQUEUE_BIN, else target/debug/ratequeue or target/release/ratequeue of this repository.
set -euo pipefail
cd "$(dirname "$0")"

lint() {
  .venv/bin/python generate_sync.py --check
  .venv/bin/ruff format --check --quiet .
  .venv/bin/ruff check --quiet .
  .venv/bin/mypy
}

# Tests a copy of the binary, so that a concurrent build cannot replace it.
copy_server() {
  local root binary
  root=$(cd ../.. && pwd)
  for binary in "${RATEQUEUE_BIN:-}" "$root/target/debug/ratequeue" "$root/target/release/ratequeue"; do
    [ -x "$binary" ] && break
  done
  if [ ! -x "$binary" ]; then
    echo "check.sh: no ratequeue binary: run cargo build, or set RATEQUEUE_BIN" >&2
    exit 1
  fi
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  cp "$binary" "$work/ratequeue"
  export RATEQUEUE_BIN="$work/ratequeue"
}

# The tests that wait run on the virtual clock, in a second process. More processes would only repeat the imports.
quick_tests() {
  .venv/bin/python -m pytest -p no:cacheprovider -m "not slow and not nightly" "$@"
}

slow_tests() {
  .venv/bin/python -m pytest -p no:cacheprovider -m "slow and not nightly" "$@"
}

nightly_tests() {
  .venv/bin/python -m pytest -p no:cacheprovider -m nightly "$@"
}

# Every file meets the state that the files before it leave behind on the same clock. Files stay in one piece.
reordered_tests() {
  local order=(--random-order-bucket module --random-order-seed "$1")
  [ "$1" != reverse ] || order=(--reverse)
  echo "Python test order: $1"
  quick_tests "${order[@]}" "${@:2}"
}

framework_tests() {
  local uv=(.venv/bin/uv --quiet)
  "${uv[@]}" venv --allow-existing --python .venv/bin/python .venv-frameworks
  "${uv[@]}" pip install --python .venv-frameworks -r tests/frameworks/requirements.txt -e .
  ../typescript/check.sh frameworks
  .venv-frameworks/bin/python -m pytest -p no:cacheprovider tests/frameworks "$@"
}

# The SDKs are not pinned, so that a new route of a provider fails this test.
route_tests() {
  local uv=(.venv/bin/uv --quiet)
  "${uv[@]}" venv --allow-existing --python .venv/bin/python .venv-routes
  "${uv[@]}" pip install --python .venv-routes --upgrade anthropic google-genai openai pytest -e .
  .venv-routes/bin/python -m pytest -p no:cacheprovider --noconftest tests/routes "$@"
}

differential_tests() {
  local uv=(.venv/bin/uv --quiet) versions order
  for versions in oldest newest; do
    "${uv[@]}" venv --allow-existing --python .venv/bin/python ".venv-$versions"
    "${uv[@]}" pip install --python ".venv-$versions" -r "tests/differential/$versions.txt" -e .
    for order in "" before after; do
      INSTRUMENT=$order ".venv-$versions/bin/python" -m pytest -p no:cacheprovider tests/differential "$@"
    done
  done
}

usage() {
  echo "usage: check.sh [lint | test | slow | nightly | order reverse|SEED | frameworks | routes | differential] [pytest arguments]" >&2
  exit 2
}

stage=${1:-all}
[ $# -eq 0 ] || shift
case $stage in
  lint) ./install.sh; lint ;;
  test) copy_server; ./install.sh; quick_tests "$@" ;;
  slow) copy_server; ./install.sh; slow_tests "$@" ;;
  nightly) copy_server; ./install.sh; nightly_tests "$@" ;;
  order) [[ ${1:-} =~ ^(reverse|[0-9]+)$ ]] || usage; copy_server; ./install.sh; reordered_tests "$@" ;;
  frameworks) copy_server; ./install.sh; framework_tests "$@"; [ $# -gt 0 ] || route_tests ;;
  routes) ./install.sh; route_tests "$@" ;;
  differential) copy_server; ./install.sh; differential_tests "$@" ;;
  all) copy_server; ./install.sh; lint; quick_tests; slow_tests; nightly_tests ;;
  *) usage ;;
esac
