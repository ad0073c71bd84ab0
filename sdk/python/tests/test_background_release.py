"""``background_release`` with event loops, forks and the bound on pending releases."""

import asyncio
import subprocess
import sys
import time

import pytest
from waiting import eventually

import ratequeue
import ratequeue.aio
from ratequeue._runtime import releases

pytestmark = pytest.mark.simulated

PRICED = {"slots": 100, "prices": {"input": 1_000_000}, "usage_days": 2}


def spend(client, name):
    return sum(row["spend"] for row in client.daily_usage(prefix=name) if row["resource"] == name)


@pytest.fixture
def gate(ratequeue_node, scripted):
    """A gateway that delays releases."""
    gate = scripted.gateway(ratequeue_node.url)
    gate.intercept = lambda request: time.sleep(0.2) if request.kind.startswith(("release", "extend")) else None
    return gate


def test_the_caller_waits_while_too_many_releases_are_pending(client, make, gate, monkeypatch):
    monkeypatch.setattr(releases, "PENDING_MAX", 0)
    name = make()
    with ratequeue.Client(gate.url, background_release=True) as distant:
        with distant.acquire(name):
            pass
        assert client.stats(name)["held"] == 0


def test_a_stopped_loop_does_not_hold_back_a_release(ratequeue_node, client, make):
    name, loop = make(), asyncio.new_event_loop()
    distant = ratequeue.aio.AsyncClient(ratequeue_node.url, background_release=True)

    async def job():
        async with distant.acquire(name):
            pass

    try:
        loop.run_until_complete(job())
        eventually("the release", lambda: client.stats(name)["held"] == 0)
    finally:
        loop.run_until_complete(distant.aclose())
        loop.close()


EXITS = """
import asyncio, multiprocessing, sys
import ratequeue, ratequeue.aio

def work():
    for _ in range(12):
        with ratequeue.acquire(sys.argv[1], {"input": 1000}) as lease:
            lease.report({"input": 1})

async def job():
    async with ratequeue.aio.acquire(sys.argv[1], {"input": 1000}) as lease:
        lease.report({"input": 1})

async def main():
    await asyncio.gather(*(job() for _ in range(12)))

worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
asyncio.run(main())
work()
"""


def test_the_end_of_a_worker_a_loop_and_a_process_settles_the_bill(client, make, gate, monkeypatch):
    monkeypatch.setenv("RATEQUEUE_BACKGROUND_RELEASE", "1")
    monkeypatch.setenv("RATEQUEUE_URL", gate.url)
    name = make(**PRICED)
    result = subprocess.run([sys.executable, "-c", EXITS, name], capture_output=True, text=True, timeout=60)
    assert (result.stderr, client.stats(name)["held"], spend(client, name)) == ("", 0, 36)
