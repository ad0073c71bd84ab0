"""``background_release`` with committed leases, through a gateway that delays releases."""

import asyncio
import subprocess
import sys
import threading
import time

import httpx
import pytest
from gateway import gateway, problem
from waiting import eventually

import ratequeue
import ratequeue.aio
from ratequeue._runtime import releases

pytestmark = pytest.mark.simulated

PRICED = {"slots": 100, "prices": {"input": 1_000_000}, "usage_days": 2}
CHAT = {"model": "m", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 50}


@pytest.fixture
def gate(ratequeue_node):
    with gateway(ratequeue_node.url) as gate:
        gate.intercept = lambda seen: time.sleep(0.2) if seen.action.startswith(("release", "extend")) else None
        yield gate


@pytest.fixture
def proceed(gate, monkeypatch):
    """Holds all releases at the gateway until this event is set."""
    monkeypatch.setattr(releases, "LAG_MAX", float("inf"))
    event = threading.Event()

    def hold(seen):
        if seen.action.startswith("release"):
            event.wait(30)

    gate.intercept = hold
    yield event
    event.set()


def spend(client, name):
    return sum(row["spend"] for row in client.daily_usage(prefix=name) if row["resource"] == name)


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_callers_do_not_wait_and_close_settles_the_bill(kind, client, make, gate, proceed):
    name, leases, amounts = make(**PRICED), [], list(range(1, releases.SENDERS_MAX + 4))

    def work(lease, used):
        lease.report({"input": used})
        leases.append(lease)

    def check_pending():
        assert client.stats(name)["held"] == len(amounts)
        eventually("slots do not wait for each other", lambda: len(gate.bodies("release")) > 1)
        proceed.set()

    async def main():
        async with ratequeue.aio.AsyncClient(gate.url, background_release=True) as distant:
            for used in amounts:
                async with distant.acquire(name, {"input": 1000}) as lease:
                    work(lease, used)
            check_pending()

    if kind == "asyncio":
        asyncio.run(main())
    else:
        with ratequeue.Client(gate.url, background_release=True) as distant:
            for used in amounts:
                with distant.acquire(name, {"input": 1000}) as lease:
                    work(lease, used)
            check_pending()
    assert gate.bodies("release:batch")
    assert [lease.spend for lease in leases] == amounts
    assert spend(client, name) == sum(amounts)


def test_a_busy_group_leaves_senders_to_the_others(client, make, gate, proceed):
    busy, other = make(100), make(placement="global")
    with ratequeue.Client(gate.url, background_release=True) as distant:
        for name in [busy] * (releases.SENDERS_MAX + releases.RESERVED_SENDERS):
            with distant.acquire(name):
                pass
        with distant.acquire(other):
            threading.Timer(1, proceed.set).start()
        assert client.stats(other)["held"] == 1
        proceed.set()


@pytest.mark.parametrize("reason", ["default", "explicit", "throttled", "count"])
def test_the_caller_waits(reason, client, make, gate, monkeypatch):
    name = make()
    with ratequeue.Client(gate.url, background_release=None if reason == "default" else True) as distant:
        with distant.acquire(name) as lease:
            if reason == "explicit":
                lease.release()
            elif reason == "throttled":
                lease.throttled(30)
            elif reason == "count":
                monkeypatch.setattr(releases, "PENDING_MAX", 0)
        assert client.stats(name)["held"] == 0
        assert ("paused" in client.resources.get(name)) == (reason == "throttled")


def test_the_variable_covers_install(setup, gate, proceed, monkeypatch):
    monkeypatch.setenv("RATEQUEUE_BACKGROUND_RELEASE", "1")
    s = setup()
    ratequeue.install({s.url: s.name}, base_url=gate.url, provider="openai")
    httpx.post(f"{s.url}/v1/chat/completions", json=CHAT, trust_env=False).raise_for_status()
    assert s.stats()["held"] == 1
    proceed.set()
    eventually("the release", lambda: s.stats()["held"] == 0)
    assert s.charged()["output"] == 20
    assert len(gate.bodies("release")) == 1, "the caller has waited for a timeout"


def test_a_rejection_pauses_the_resource_before_the_retry(setup, gate, monkeypatch):
    monkeypatch.setenv("RATEQUEUE_BACKGROUND_RELEASE", "1")
    s = setup(script=[{"status": 429, "headers": {"retry-after": "30"}, "body": {}}])
    ratequeue.install({s.url: s.name}, base_url=gate.url, provider="openai", timeout=0)
    with httpx.Client(base_url=s.url, trust_env=False) as http:
        assert http.post("/v1/chat/completions", json=CHAT).status_code == 429
        with pytest.raises(ratequeue.Paused):
            http.post("/v1/chat/completions", json=CHAT)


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


def test_close_outlasts_an_outage_that_the_caller_would_have(client, make, gate):
    name = make(**PRICED)
    with ratequeue.Client(gate.url, background_release=True) as distant, distant.acquire(name, {"input": 9}) as lease:
        lease.report({"input": 1})
        until = time.monotonic() + 2.3
        gate.intercept = lambda seen: problem(503, "no-quorum") if seen.at < until else None
    assert spend(client, name) == 1


def test_a_degraded_lease_sends_no_release(caplog):
    options = {"on_unavailable": "allow", "retry_timeout": 0.1, "background_release": True}
    with ratequeue.Client("127.0.0.1:1", **options) as client, client.acquire("r") as lease:
        assert lease.degraded
    assert "released" not in caplog.text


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
