"""Fast grants and background releases, against real nodes."""

from __future__ import annotations

import asyncio
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Callable

import httpx
import openai
import provider
import pytest
from cluster import Cluster
from driver.scripted import Gateway, Request, Scripted
from test_regions import Watched
from waiting import eventually

import ratequeue
import ratequeue.aio
from ratequeue._runtime import releases
from ratequeue.testing import Node

pytestmark = pytest.mark.simulated

FAST: ratequeue.ResourceSettings = {
    "grants": "fast",
    "limits": {
        "slots": {"kind": "concurrency", "quota": 10_000},
        "tokens": {"kind": "rate", "quota": 10**9, "window_ms": 3_600_000},
    },
}
ATTEMPTS = 1000


@pytest.fixture
def name(make: Callable[..., str]) -> str:
    return make(**FAST)


@pytest.fixture
def gate(ratequeue_node: Node, scripted: Scripted) -> Gateway:
    return scripted.gateway(ratequeue_node.url)


def attempts() -> Iterator[None]:
    """Paces the acquires of a test that needs a fast lease. A node reserves a block only after the first one."""
    for _ in range(ATTEMPTS):
        yield
        time.sleep(0.01)
    pytest.fail("no fast grant")


def fast_acquire(client: ratequeue.Client, name: str) -> tuple[Any, ratequeue.Lease]:
    """Enters a block that has a fast lease, and returns its context manager and the lease."""
    for _ in attempts():
        block = client.acquire(name, 100)
        lease = block.__enter__()
        if lease.fast:
            break
        block.__exit__(None, None, None)
    return block, lease


def leave(block: Any) -> None:
    block.__exit__(None, None, None)


def state(node: Node, lease_id: str) -> str:
    return str(httpx.get(f"{node.url}/v1/leases/{lease_id}", trust_env=False).json()["state"])


@contextmanager
def stalled(gate: Gateway) -> Iterator[threading.Event]:
    """Holds the first release at the gateway until the block ends. The event is set when it arrives."""
    arrived, proceed = threading.Event(), threading.Event()

    def intercept(request: Request) -> None:
        if request.kind.startswith("release") and not arrived.is_set():
            arrived.set()
            proceed.wait(30)

    gate.intercept = intercept
    try:
        yield arrived
    finally:
        proceed.set()


@pytest.fixture
def no_lag_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(releases, "LAG_MAX", float("inf"))


def test_grants_survive_round_trips(client: ratequeue.Client, name: str) -> None:
    view: Any = client.resources.get(name)
    assert client.resources.put(name, view)["grants"] == "fast"
    assert client.resources.patch(name, {"limits": {"slots": {"quota": 500}}})["grants"] == "fast"
    assert client.resources.patch(name, {"grants": None}).get("grants", "committed") == "committed"
    with client.acquire(name) as lease:
        assert not lease.fast

    client.templates.put("quick", FAST, match="quick:*")
    assert client.templates.patch("quick", {"queue": {"max_waiting": 5}})["grants"] == "fast"
    leave(fast_acquire(client, "quick:ann")[0])
    assert client.resources.get("quick:ann")["grants"] == "fast"


@pytest.mark.usefixtures("no_lag_bound")
def test_blocks_end_without_waiting_and_close_sends_a_batch(
    ratequeue_node: Node, scripted: Scripted, gate: Gateway, name: str
) -> None:
    with ratequeue.Client(gate.url) as client:
        held = [fast_acquire(client, name) for _ in range(3)]
        with stalled(gate) as arrived:
            for block, lease in held:
                lease.report(7)
                leave(block)
                assert arrived.wait(10)
                assert lease.released
            assert {state(ratequeue_node, lease.id) for _, lease in held} == {"held"}
    assert {state(ratequeue_node, lease.id) for _, lease in held} == {"released"}
    assert scripted.bodies("release:batch") == [{"items": [{"id": lease.id, "used": 7} for _, lease in held[1:]]}]


@pytest.mark.usefixtures("no_lag_bound")
@pytest.mark.parametrize("reason", ["explicit", "throttled", "count", "lag"])
def test_the_caller_waits(
    ratequeue_node: Node, gate: Gateway, name: str, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ratequeue.Client(gate.url) as client:
        (first, _), (block, lease) = fast_acquire(client, name), fast_acquire(client, name)
        with stalled(gate) as arrived:
            leave(first)
            assert arrived.wait(10)
            if reason == "explicit":
                lease.release()
            elif reason == "throttled":
                lease.feedback(outcome="throttled", retry_after=30, defer=True)
            elif reason == "count":
                monkeypatch.setattr(releases, "PENDING_MAX", 1)
            else:
                monkeypatch.setattr(releases, "LAG_MAX", 0.0)
            leave(block)
            assert state(ratequeue_node, lease.id) == "released"
            assert ("paused" in client.resources.get(name)) == (reason == "throttled")


@pytest.mark.usefixtures("no_lag_bound")
def test_observed_limits_join_the_next_batch_when_every_sender_is_busy(
    ratequeue_node: Node, scripted: Scripted, gate: Gateway, make: Callable[..., str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(releases, "SENDERS_MAX", 1)
    name = make(grants="fast", limits={"rpm": {"kind": "rate", "quota": 10**6, "window_ms": 60_000, "cost": "one"}})
    fast: list[str] = []
    proceed = threading.Event()

    def record(body: Any) -> Any:
        if body.get("fast") and body.get("state") == "held":
            fast.append(body["id"])
        return body

    def stall_the_first_fast_release(request: Request) -> None:
        if request.kind == "release" and len(fast) == 1:
            arrived.set()
            proceed.wait(30)

    arrived, gate.rewrite, gate.intercept = threading.Event(), record, stall_the_first_fast_release
    with provider.serving() as url, ratequeue.Client(gate.url) as client:
        account = provider.Account(url, latency_s=0, token_s=0, limits={"requests": 10**6, "tokens": 10**9})
        with openai.OpenAI(base_url=f"{account.url}/v1", api_key="test") as plain:
            wrapped = ratequeue.wrap(plain, name, client=client)
            messages: Any = [{"role": "user", "content": "Hi"}]
            for _ in attempts():
                wrapped.chat.completions.create(model="m", messages=messages, max_tokens=50)
                if fast and arrived.wait(10):
                    gate.intercept = lambda _: None
                if len(fast) == 3:
                    break
            assert {state(ratequeue_node, lease_id) for lease_id in fast} == {"held"}
            proceed.set()
    [batch] = scripted.bodies("release:batch")
    assert [(item["id"], "observed" in item) for item in batch["items"]] == [(lease_id, True) for lease_id in fast[1:]]


@pytest.mark.usefixtures("no_lag_bound")
def test_failures_are_logged_and_spare_the_other_leases(
    ratequeue_node: Node, gate: Gateway, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with ratequeue.Client(gate.url) as client:
        held = [fast_acquire(client, name) for _ in range(3)]
        denied, other = held[1][1], held[2][1]
        with stalled(gate) as arrived:
            leave(held[0][0])
            assert arrived.wait(10)
            leave(held[1][0])
            leave(held[2][0])
            # The gateway has no batch route, and denies the release that follows.
            replies = iter(["404 empty", "403 forbidden"])
            gate.intercept = lambda _: next(replies, None)
    assert f"lease {denied.id} could not be released" in caplog.text
    assert (state(ratequeue_node, denied.id), state(ratequeue_node, other.id)) == ("held", "released")


def test_an_outage_is_logged(gate: Gateway, name: str, caplog: pytest.LogCaptureFixture) -> None:
    with ratequeue.Client(gate.url, retry_timeout=1) as client:
        block, lease = fast_acquire(client, name)
        gate.intercept = lambda _: "503 no-quorum"
        leave(block)
        eventually("a warning", lambda: f"lease {lease.id} could not be released" in caplog.text)


@pytest.mark.parametrize("close", [True, False])
def test_asyncio_flushes_on_close_and_when_the_loop_ends(ratequeue_node: Node, name: str, close: bool) -> None:
    async def main() -> str:
        client = ratequeue.aio.AsyncClient(ratequeue_node.url)
        for _ in attempts():
            async with client.acquire(name) as lease:
                pass
            if lease.fast:
                break
        # The loop has not run since the block ended.
        assert state(ratequeue_node, lease.id) == "held"
        if close:
            await client.aclose()
            assert state(ratequeue_node, lease.id) == "released"
        return lease.id

    assert state(ratequeue_node, asyncio.run(main())) == "released"


EXITS = """
import multiprocessing, sys, time
import ratequeue

def work():
    while True:
        with ratequeue.acquire(sys.argv[2], base_url=sys.argv[1]) as lease:
            if lease.fast:
                return print(lease.id, flush=True)
        time.sleep(0.01)

worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
work()
"""


def test_a_process_and_its_worker_flush_at_exit(ratequeue_node: Node, name: str) -> None:
    command = [sys.executable, "-c", EXITS, ratequeue_node.url, name]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert [state(ratequeue_node, lease_id) for lease_id in result.stdout.split()] == ["released"] * 2
    assert result.stderr == ""


def test_a_wrapped_client_returns_before_its_release(
    ratequeue_node: Node, scripted: Scripted, gate: Gateway, name: str
) -> None:
    granted: list[dict[str, Any]] = []

    def record(body: Any) -> Any:
        if "charged" in body:
            granted.append(body)
        return body

    gate.rewrite = record
    with provider.serving() as url, ratequeue.Client(gate.url) as client:
        account = provider.Account(url, latency_s=0, token_s=0, output=20)
        with openai.OpenAI(base_url=f"{account.url}/v1", api_key="test") as plain:
            wrapped = ratequeue.wrap(plain, name, client=client)
            proceed = threading.Event()

            def stall_fast_releases(request: Request) -> None:
                if request.kind == "release" and any(body.get("fast") for body in granted):
                    proceed.wait(30)

            gate.intercept = stall_fast_releases
            for _ in attempts():
                messages: Any = [{"role": "user", "content": "Hi"}]
                wrapped.chat.completions.create(model="m", messages=messages, max_tokens=50)
                if lease_id := next((body["id"] for body in granted if body.get("fast")), None):
                    break
            assert lease_id
            assert state(ratequeue_node, lease_id) == "held"
            proceed.set()
    assert state(ratequeue_node, lease_id) == "released"
    assert scripted.bodies("release")[-1]["used"]["output"] == 20


def test_a_global_resource_is_acquired_at_one_node_of_each_region(tmp_path: Path) -> None:
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        # One of the two nodes does not lead the global group.
        for home, other in itertools.permutations(cluster.urls.values()):
            with Watched(f"{home},{other}") as client:
                client.resources.put("shared", {**FAST, "placement": "global"})
                for _ in range(3):
                    fast_acquire(client, "shared")[1].release()
                    client.resources.get("shared")
                    client.stats("shared")
                    with pytest.raises(ratequeue.LoadTooLarge):
                        client.acquire("shared", 10**10).open()
                assert {url for url, action in client.asked if action.startswith(("acquire", "release"))} == {home}


@pytest.mark.usefixtures("no_lag_bound")
@pytest.mark.parametrize("has_slots", [False, True])
def test_only_a_release_without_a_slot_waits_for_a_batch(
    ratequeue_node: Node, name: str, has_slots: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(releases, "BATCH_INTERVAL", 3600)
    monkeypatch.setattr(releases, "BUSY_AFTER", 1)

    async def main() -> list[str]:
        client, ids = ratequeue.aio.AsyncClient(ratequeue_node.url), []
        await client.resources.patch(name, {} if has_slots else {"limits": {"slots": None}})
        for _ in attempts():
            async with client.acquire(name) as lease:
                ids += [lease.id] * lease.fast
            if len(ids) == 5:
                break
        await asyncio.sleep(0.2)
        expected = "released" if has_slots else "held"
        await asyncio.to_thread(eventually, expected, lambda: state(ratequeue_node, ids[-1]) == expected)
        return ids

    assert {state(ratequeue_node, each) for each in asyncio.run(main())} == {"released"}
