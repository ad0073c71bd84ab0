#!/usr/bin/env bash
# Tests the wheels in target/dist/out as a new user would: in an empty directory and without Rust on
# the PATH, they start a server and run the Python examples of the README against the mock provider.
set -euo pipefail
cd "$(dirname "$0")/../.."

root=$PWD
work=$(mktemp -d)
pids=()
trap '[ ${#pids[@]} = 0 ] || kill "${pids[@]}"; wait; rm -rf "$work"' EXIT
cd "$work"

python3 -m venv venv
client=("$root"/target/dist/out/ratequeue-*.whl)
venv/bin/pip install --quiet --disable-pip-version-check --no-compile -c "$root/sdk/python/constraints.txt" \
  "${client[0]}[server]" "$root"/target/dist/out/ratequeue_server-*.whl openai pytest
# Only the virtual environment is on the PATH.
user=(env -i "PATH=$work/venv/bin")

# start LOG COMMAND...: starts a server, and sets `url` to the URL that it prints.
start() {
  "${user[@]}" "${@:2}" >"$1" 2>"$1.err" &
  pids+=($!)
  for _ in {1..600}; do
    url=$(grep -om1 'http://127.0.0.1:[0-9]*' "$1" | head -n 1) && return
    sleep 0.1
  done
  cat "$1" "$1.err" >&2
  return 1
}
start provider.log python "$root/sdk/conformance/mock_provider.py"
user+=("OPENAI_BASE_URL=$url/readme/v1" OPENAI_API_KEY=test)
start node.log ratequeue dev --http 127.0.0.1:0
user+=("RATEQUEUE_URL=$url")

"${user[@]}" /bin/sh -ec "$(grep '^ratequeue template create' "$root/README.md")"
sed -n '/^```python$/,/^```$/{/^```/!p}' "$root/README.md" >readme.py
grep -q ratequeue.install readme.py
"${user[@]}" python readme.py
echo "ok      wheels: the examples of the README run"

cat >test_fixture.py <<'END'
import ratequeue
from ratequeue.testing import ratequeue_node


def test_node(ratequeue_node):
    with ratequeue.Client(ratequeue_node.url) as client:
        client.resources.put("api", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})
END
env -i venv/bin/python -m pytest -q test_fixture.py
echo "ok      wheels: ratequeue.testing finds the binary"
