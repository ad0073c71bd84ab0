#!/usr/bin/env bash
# Checks the TypeScript client. Needs Node.js 20 or later, and python3 for the mock provider.
#   lint   format, lint and types
#   test [NAME...]  the quick tests, or test/NAME.test.ts
#   order reverse|SEED [NAME...]  the quick tests, or test/NAME.test.ts, in reverse or shuffled by a number
#   slow   leader loss under load, and one program with and without install
#   versions  that program on the oldest SDKs and beside OpenTelemetry and msw; spans; install on newer Node.js
#   package  the packed tarball on Node.js, Deno and Bun
#   workerd  the packed tarball in the runtime of Cloudflare Workers
#   prepare  install the dependencies and generate the provider data and the API types
#   build  compile the tests and bench/ into build/
#   bench  build, and install the libraries that the benchmark compares with
#   frameworks  build, and install the SDKs that sdk/python/check.sh frameworks tests
# The server binary is RATEQUEUE_BIN, or target/debug/ratequeue of this repository.
set -euo pipefail
cd "$(dirname "$0")"
export PATH="$PWD/node_modules/.bin:$PATH"

fail() {
  echo "check.sh: $1" >&2
  exit "${2:-1}"
}

install() (
  cd "$1"
  if ! cmp -s package-lock.json node_modules/.installed; then
    npm ci
    cp package-lock.json node_modules/.installed
  fi
)

prepare() {
  command -v npm >/dev/null || fail "npm is missing: install Node.js 20 or later"
  install .
  local input
  for input in build.mjs package.json ../conformance/{providers,presets}.json; do
    [ src/data.generated.ts -nt "$input" ] || node build.mjs --data
  done
  node generate-types.mjs
}

# Leaves build/ alone if no source has changed, so that several checks can run at once after one build.
build() {
  prepare
  local sum
  sum=$(find tsconfig.json package-lock.json src test bench -name node_modules -prune -o -type f -exec cksum {} + | sort | cksum)
  [ "$sum" != "$(cat build/.sources 2>/dev/null)" ] || return 0
  rm -rf build
  # The lint target checks the types.
  tsc --noCheck
  echo "$sum" >build/.sources
}

require_binary() {
  RATEQUEUE_BIN=${RATEQUEUE_BIN:-$(cd ../.. && pwd)/target/debug/ratequeue}
  export RATEQUEUE_BIN
  [ -x "$RATEQUEUE_BIN" ] || fail "$RATEQUEUE_BIN is missing: run cargo build, or set RATEQUEUE_BIN"
}

# Sets `files` to the named test files, or to all quick ones.
select_files() {
  files=()
  for name in "$@"; do files+=("build/test/$name.test.js"); done
  [ $# -gt 0 ] || files=(build/test/*.test.js)
}

run_files() {
  node --import ./build/test/preload.js --test --test-concurrency=2 --test-timeout=900000 "$@"
}

case "${1:-}" in
lint)
  prepare
  biome check --error-on-warnings .
  tsc --noEmit
  ;;
test)
  require_binary
  build
  select_files "${@:2}"
  run_files --test-reporter=dot "${files[@]}"
  ;;
order)
  [[ ${2:-} =~ ^(reverse|[0-9]+)$ ]] || fail "usage: check.sh order reverse|SEED [NAME...]" 2
  require_binary
  build
  select_files "${@:3}"
  echo "TypeScript test order: $2"
  RATEQUEUE_TEST_ORDER=$2 node --import ./build/test/preload.js --import ./build/test/order/register.js build/test/order/run.js "${files[@]}"
  ;;
slow)
  require_binary
  build
  run_files --test-reporter=spec build/test/slow/*.test.js
  ;;
versions)
  require_binary
  build
  install test/versions
  node --test --test-reporter=spec --test-concurrency=1 --test-timeout=900000 build/test/versions/*.test.js
  ;;
package)
  require_binary
  build
  install test/runtimes
  node --test --test-reporter=spec --test-concurrency=1 --test-timeout=600000 build/test/package/*.test.js
  ;;
workerd)
  require_binary
  build
  install test/workerd
  node --test --test-reporter=spec --test-timeout=600000 build/test/workerd/*.test.js
  ;;
prepare) prepare ;;
build) build ;;
bench)
  build
  install bench/peers
  ;;
frameworks)
  build
  install test/frameworks
  ;;
*) fail "usage: check.sh lint|test|order|slow|versions|package|workerd|prepare|build|bench|frameworks" 2 ;;
esac
