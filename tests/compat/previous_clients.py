"""The Python and TypeScript clients of the previous release work against today's server.

They act on the fields of three errors, so each program provokes those: a pool across regions, an estimate that
is too large, and a load without dimensions on a priced resource. `make test-previous` runs this file with pytest.
"""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import previous
import provider
import pytest
from launcher import BINARY, ROOT, LocalCluster, clean_environment

PYTHON = """
import sys
sys.path.insert(0, sys.argv[1])
import httpx, ratequeue
assert ratequeue.__file__.startswith(sys.argv[1])
provider = sys.argv[2]

pool = ["eu-a", "us-a", "eu-b"]
with ratequeue.acquire(pool) as first, ratequeue.acquire(pool) as second, ratequeue.acquire(pool) as third:
    print(*sorted(lease.resource for lease in (first, second, third)))
    try:
        ratequeue.acquire("eu-a", timeout=0.1).open()
    except ratequeue.WaitTimeout as error:
        print(error.code)

chat = {"model": "gpt-4o", "messages": [{"role": "user", "content": "word " * 2000}]}
small = ratequeue.wrap(httpx.Client(), "small", provider="openai")
print(small.post(f"{provider}/v1/chat/completions", json=chat).status_code)
priced = ratequeue.wrap(httpx.Client(), "priced")
print(priced.get(f"{provider}/v1/models").status_code)
"""
JAVASCRIPT = """
const { RateQueue } = await import(process.argv[1]);
const provider = process.argv[2];
const rq = new RateQueue();

const pool = ["eu-a", "us-a", "eu-b"];
const leases = [await rq.acquire(pool), await rq.acquire(pool), await rq.acquire(pool)];
console.log(...leases.map((lease) => lease.resource).sort());
await rq.acquire("eu-a", { timeoutMs: 100 }).catch((error) => console.log(error.code));
for (const lease of leases) await lease.release();

const chat = { model: "gpt-4o", messages: [{ role: "user", content: "word ".repeat(2000) }] };
const post = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(chat) };
for (const request of [
  () => rq.fetch("small", { provider: "openai" })(`${provider}/v1/chat/completions`, post),
  () => rq.fetch("priced")(`${provider}/v1/models`),
]) {
  const response = await request();
  await response.text();
  console.log(response.status);
}
await rq.close();
"""
ONE_SLOT = {"slots": {"kind": "concurrency", "quota": 1}}
TOKENS = {"tokens": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000}}
RESOURCES = {
    "eu-a": {"placement": "eu", "limits": ONE_SLOT},
    "eu-b": {"placement": "eu", "limits": ONE_SLOT},
    "us-a": {"placement": "us", "limits": ONE_SLOT},
    "small": {"placement": "eu", "limits": TOKENS},
    "priced": {
        "placement": "eu",
        "limits": ONE_SLOT,
        "prices": {"input": "1.00", "output": "2.00", "cache_read": "1.00"},
    },
}


@pytest.fixture(params=["python", "typescript"])
def program(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    directory = tmp_path_factory.mktemp("previous")
    previous.extract(directory, "sdk", "docs/openapi.json")
    package = directory / "sdk" / request.param
    if request.param == "python":
        return [sys.executable, "-c", PYTHON, str(package / "src")]
    (package / "node_modules").symlink_to(ROOT / "sdk/typescript/node_modules")
    subprocess.run(["node", "build.mjs"], cwd=package, check=True)
    return ["node", "--input-type=module", "--eval", JAVASCRIPT, (package / "dist/index.js").as_uri()]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(BINARY, tmp_path) as cluster:
        cluster.describe("eu", 1)
        cluster.describe("us", 2)
        cluster.start(1, 2)
        cluster.form()
        for name, definition in RESOURCES.items():
            cluster.client(1).ok("PUT", f"/v1/resources/{name}", definition)
        yield cluster


@pytest.fixture
def gateway(cluster: LocalCluster) -> Iterator[str]:
    """Forwards to node 1, but hides the resource `small`, so that a client learns its capacity only from the error."""

    class Handler(BaseHTTPRequestHandler):
        def forward(self) -> None:
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            path = "/v1/resources/absent" if self.path == "/v1/resources/small" else self.path
            key = self.headers.get("Idempotency-Key")
            response, body = cluster.client(1).send(self.command, path, json.loads(sent or "null"), key)
            self.send_response(response.status)
            self.send_header("Content-Type", response.headers["Content-Type"])
            self.send_header("Content-Length", str(len(body.encode())))
            self.end_headers()
            self.wfile.write(body.encode())

        do_GET = do_POST = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_a_program_on_the_previous_client_works(program: list[str], cluster: LocalCluster, gateway: str) -> None:
    node = cluster.client(1)
    env = clean_environment() | {"RATEQUEUE_URL": gateway, "NO_PROXY": "*"}
    with provider.serving() as url:
        account = provider.Account(url, output=20, latency_s=0, token_s=0)
        done = subprocess.run([*program, account.url], env=env, capture_output=True, text=True, timeout=120)
    assert done.stdout.splitlines() == ["eu-a eu-b us-a", "wait-timeout", "200", "200"], done.stderr
    assert done.returncode == 0, done.stderr

    stats = {name: node.ok("GET", f"/v1/resources/{name}/stats") for name in RESOURCES}
    assert {each["held"] for each in stats.values()} == {0}
    assert stats["small"]["limits"]["tokens"]["used"] >= 1000
    rows = node.ok("GET", "/v1/usage")["items"]
    assert [(row["resource"], row["leases"]) for row in rows] == [("priced", 1)]
