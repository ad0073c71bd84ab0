#!/usr/bin/env bash
# Tests the wheels in target/dist/out as a new user would: in an empty directory and a new virtual
# environment, they start a server and run the examples of the READMEs, with the runner of tests/docs.
set -euo pipefail
cd "$(dirname "$0")/../.."

root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

python3 -m venv venv
client=("$root"/target/dist/out/ratequeue-*.whl)
venv/bin/pip install --quiet --disable-pip-version-check --no-compile -c "$root/sdk/python/constraints.txt" \
  "${client[0]}[server]" "$root"/target/dist/out/ratequeue_server-*.whl openai pytest

# The simulator cannot run the static binary.
env -i "PATH=$work/venv/bin:/usr/bin:/bin" RATEQUEUE_TEST_CLOCK=real python -B -m pytest -q -p no:cacheprovider \
  "$root/tests/docs/test_examples.py" -k README.md
echo "ok      wheels: the examples of the READMEs run"

cat >test_fixture.py <<'END'
import ratequeue
from ratequeue.testing import ratequeue_node


def test_node(ratequeue_node):
    with ratequeue.Client(ratequeue_node.url) as client:
        client.resources.put("api", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})
END
env -i venv/bin/python -m pytest -q test_fixture.py
echo "ok      wheels: ratequeue.testing finds the binary"
