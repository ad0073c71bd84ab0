#!/usr/bin/env bash
# Installs the server and the Python package from this repository's git URL, and uses them together.
# Arguments go to `cargo install`: with --debug it takes less than half the time.
set -euo pipefail
cd "$(dirname "$0")/../.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
url=file://$PWD
cd "$work"
"${CARGO:-cargo}" install --locked --git "$url" --root server "$@" ratequeue
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check "git+$url#subdirectory=sdk/python" pytest
cat >test_install.py <<'END'
import ratequeue

pytest_plugins = ["ratequeue.testing"]


def test_acquire(ratequeue_node):
    with ratequeue.Client(ratequeue_node.url) as client:
        client.resources.put("api", ratequeue.presets.openai(rpm=60, tpm=1000))
        with client.acquire("api") as lease:
            assert lease.fencing_token == 1
END
env -u RATEQUEUE_BIN PATH="$work/server/bin:$PATH" venv/bin/pytest -q
