"""Budgets limit the Python and TypeScript clients of 0.2.0, which know nothing about them.

`make test-released-clients` runs this file with pytest, in the environment of sdk/python. The clients are
taken from git. The server binary is RATEQUEUE_BIN, or target/debug/ratequeue.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

import pytest
import ratequeue
from launcher import ROOT, Node, clean_environment
from waiting import eventually

from cluster import Cluster

RELEASE = "794779a"

# Each worker acquires until it fails or has had its turns, and prints each lease id or error code.
PYTHON = """
import asyncio, json, sys
sys.path.insert(0, sys.argv[1])
import ratequeue, ratequeue.aio
assert ratequeue.__version__ == "0.2.0"
job = json.loads(sys.argv[2])

async def work(client, resource):
    try:
        for _ in range(job["turns"]):
            async with client.acquire(resource, lane=job["lane"], timeout=job["timeout"]) as lease:
                print("granted", lease.id, flush=True)
                await asyncio.sleep(0.2)
    except ratequeue.RateQueueError as error:
        print(error.code, flush=True)

async def main():
    async with ratequeue.aio.AsyncClient(job["url"]) as client:
        await asyncio.gather(*(work(client, resource) for resource in job["resources"]))

asyncio.run(main())
"""
JAVASCRIPT = """
import { setTimeout as sleep } from "node:timers/promises";
const { RateQueue } = await import(process.argv[1]);
const job = JSON.parse(process.argv[2]);
const rq = new RateQueue({ url: job.url });

async function work(resource) {
  for (let turn = 0; turn < job.turns; turn++) {
    await rq.acquire(resource, { lane: job.lane, timeoutMs: job.timeout * 1000 }, async (lease) => {
      console.log("granted", lease.id);
      await sleep(200);
    });
  }
}

await Promise.all(job.resources.map((resource) => work(resource).catch((error) => console.log(error.code))));
await rq.close();
"""


@pytest.fixture(scope="module", params=["python", "typescript"])
def program(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    directory = tmp_path_factory.mktemp("released")
    archive = subprocess.run(["git", "archive", RELEASE, "sdk"], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    package = directory / "sdk" / request.param
    if request.param == "python":
        return [sys.executable, "-c", PYTHON, str(package / "src")]
    subprocess.run([ROOT / "sdk/typescript/check.sh", "build"], check=True)
    (package / "node_modules").symlink_to(ROOT / "sdk/typescript/node_modules")
    subprocess.run(["node", "build.mjs"], cwd=package, check=True)
    return ["node", "--input-type=module", "--eval", JAVASCRIPT, (package / "dist/index.js").as_uri()]


@contextlib.contextmanager
def workers(program: list[str], url: str, resources: list[str], **settings: Any) -> Iterator[IO[str]]:
    """Runs one worker for each entry of `resources`, and yields their output."""
    job = json.dumps({"url": url, "resources": resources, "lane": "acme", "turns": 1, "timeout": 60, **settings})
    with subprocess.Popen([*program, job], env=clean_environment(), stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            yield process.stdout
        finally:
            process.kill()


@contextlib.contextmanager
def two_models(url: str) -> Iterator[ratequeue.Client]:
    """Creates the resources a and b, on which each tenant has 100 requests together."""
    with ratequeue.Client(url) as client:
        cap = {"kind": "rate", "quota": 100, "window_ms": 86_400_000, "cost": "one"}
        client.templates.put("tenants", {"limits": {"cap": cap}}, match="tenant:*")
        for name in "ab":
            slots = {"kind": "concurrency", "quota": 5}
            client.resources.put(name, {"limits": {"slots": slots}, "budgets": ["tenant:{lane}"]})
        yield client


def used(client: ratequeue.Client, tenant: str) -> int:
    return int(client.resources.usage(f"tenant:{tenant}")["limits"]["cap"]["used"])


def test_exactly_the_budget_is_delivered_through_a_failover(program: list[str], tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start()
        with two_models(cluster.url) as client, workers(program, cluster.url, ["a", "b"] * 25, turns=101) as output:
            lines = [output.readline() for _ in range(20)]
            cluster.kill_leader("a")
            lines += output
            assert Counter(line.split()[0] for line in lines) == {"granted": 100, "limit-exceeded": 50}
            assert len({line for line in lines if line.startswith("granted")}) == used(client, "acme") == 100


def test_the_waiters_of_an_exhausted_tenant_block_no_other(program: list[str], node: Node) -> None:
    with two_models(node.url) as client:
        client.resources.pause("a")
        with workers(program, node.url, ["a"] * 1000) as exhausted:
            eventually("the first tenant waits", lambda: client.stats("a")["queue_depth"] == 1000, 30)
            with workers(program, node.url, ["a"] * 10, lane="globex") as other:
                eventually("the other tenant waits", lambda: client.stats("a")["queue_depth"] == 1010, 30)
                client.resources.set_usage("tenant:acme", {"cap": 100})
                client.resources.resume("a")
                assert [line.split()[0] for line in other] == ["granted"] * 10
            assert Counter(exhausted.read().split()) == {"limit-exceeded": 1000}
        assert (used(client, "acme"), used(client, "globex")) == (100, 10)


def test_calls_to_a_paused_resource_charge_no_budget(program: list[str], node: Node) -> None:
    with two_models(node.url) as client:
        client.resources.pause("a")
        for timeout, code in ((0, "paused"), (0.1, "wait-timeout")):
            with workers(program, node.url, ["a"] * 5, timeout=timeout) as output:
                assert output.read().split() == [code] * 5
        assert used(client, "acme") == 0
