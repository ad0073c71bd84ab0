"""Cleanups by key: their queue, and their end with an event loop, the client or the process."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from dataclasses import replace
from typing import Any

import pytest
from driver.scripted import Scripted, always
from test_flows import Played, answer
from waiting import eventually

import ratequeue
from ratequeue._core import deferred, wire
from ratequeue._core.effects import Send
from ratequeue._core.flows import abandoning
from ratequeue._core.flows.grants import Attempt
from ratequeue._runtime.loops import AsyncioRunner
from ratequeue._runtime.threads import ThreadRunner
from ratequeue.aio import AsyncClient

DEADLINE = 60.0
GRANTING = {"cleanup": ["200 held"]}
"""The script of a node that ignores the cancel header, so that each cleanup ends with a release."""


def released(scripted: Scripted) -> int:
    releases = scripted.received("release") + scripted.received("release:batch")
    return len({item.path for request in releases if request.reply != "hang" for item in request.items})


def recover(script: dict[str, Any]) -> None:
    script.update(GRANTING, acquire=["200 held"], release=["200 released"])


SURGE = """
import asyncio, sys, ratequeue, ratequeue.aio
from concurrent.futures import ThreadPoolExecutor

def call(client):
    try:
        client.try_acquire("r").open()
    except ratequeue.Unavailable:
        return "failed"

async def in_task(client):
    try:
        await client.try_acquire("r").open()
    except ratequeue.Unavailable:
        return "failed"

async def in_loop(client):
    return await asyncio.gather(*[in_task(client) for _ in range(50)])

if sys.argv[2] == "threads":
    outcomes = list(ThreadPoolExecutor(50).map(call, [ratequeue.Client(sys.argv[1])] * 50))
else:
    outcomes = asyncio.run(in_loop(ratequeue.aio.AsyncClient(sys.argv[1])))
print(*set(outcomes), flush=True)
sys.stdin.read()
"""


@pytest.mark.simulated
@pytest.mark.parametrize("kind", ["threads", "tasks"])
@pytest.mark.parametrize("recovers", [True, False])
def test_deferred_cleanups_outlive_their_loop_and_are_logged_at_exit(
    scripted: Scripted, kind: str, recovers: bool
) -> None:
    script = always("hang")
    command, pipe = [sys.executable, "-c", SURGE, scripted.node(script), kind], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        assert process.stdout
        assert process.stdout.readline() == "failed\n"
        if recovers:
            recover(script)
            eventually("all are released", lambda: released(scripted) == 50, DEADLINE)
        log = process.communicate(timeout=DEADLINE)[1]
    assert recovers or "failed acquires, such as one of r, were not cleaned up" in log


def abandon(core: Any, resource: str = "r") -> Any:
    """Returns the flow that queues the cleanup of an acquire without a response."""
    request = wire.acquire_request(resource, 1, 0, 5, None, None, None, None)
    return abandoning.abandon_in_background(core, request, Attempt(sent=True, outcome_unknown=True))


def defer(client: Any, resources: list[str]) -> None:
    """Queues cleanups, and starts no flow for them."""
    for resource in resources:
        list(abandon(client._core, resource))


@pytest.mark.simulated
def test_a_closed_client_sends_full_batches_and_skips_none(scripted: Scripted) -> None:
    script = always("hang")
    with ratequeue.Client(scripted.node(script)) as client:
        defer(client, ["r"] * 600)
    assert len(scripted.keys("cleanup")) == wire.BATCH_ITEMS_MAX
    recover(script)
    eventually("all are released", lambda: released(scripted) == 600, DEADLINE)


def test_a_batch_of_cleanups_cancels_and_states_no_deadline() -> None:
    def cancel(send: Send) -> Any:
        assert (send.request.headers, send.call) == ({"ratequeue-cancel": "unused"}, None)
        return answer(send, {"items": [{"status": 410, "code": "lease-ended"}] * 3})

    played = Played(cancel)
    for _ in range(3):
        played.run(abandon(played.core))
    played.run(abandoning.send_deferred(played.core))
    assert [path for _, path in played.sent] == [wire.ACQUIRE_BATCH]
    assert not played.core.deferred.has_pending(played.now)


@pytest.mark.parametrize("count", [1, 3], ids=["alone", "in a batch"])
def test_a_cleanup_is_retried_for_ten_minutes(count: int, caplog: pytest.LogCaptureFixture) -> None:
    played = Played(lambda send: answer(send, {"code": "no-quorum"}))
    for _ in range(count):
        played.run(abandon(played.core))
    played.run(abandoning.send_deferred(played.core))
    assert 600 <= played.now - 1000 < 610
    assert "were not cleaned up" in caplog.text


def test_a_cleanup_beyond_the_bound_is_sent_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deferred, "DEFERRED_MAX", 2)
    played = Played(lambda send: replace(answer(send, {"code": "lease-ended"}), status=410))
    for _ in range(3):
        played.run(abandon(played.core))
    played.run(played.background[-1])
    assert [path for _, path in played.sent] == ["/v1/resources/r/acquire"]
    assert played.core.deferred.has_pending(played.now)


@pytest.mark.simulated
def test_the_thread_of_a_closed_client_ends_with_its_cleanups(
    scripted: Scripted, caplog: pytest.LogCaptureFixture
) -> None:
    url = scripted.node(always("hang"))
    with ratequeue.Client(url, retry_timeout=0.3) as client, pytest.raises(ratequeue.Unavailable):
        client.try_acquire("r").open()
    eventually("the cleanup ends", lambda: "were not cleaned up" in caplog.text)
    eventually("its thread ends", lambda: not client._runners.current()._threads)


@pytest.mark.simulated
@pytest.mark.parametrize("kind", [ThreadRunner, AsyncioRunner])
def test_an_ending_runner_sends_the_cleanups_that_have_no_flow(scripted: Scripted, kind: Any) -> None:
    async def current() -> Any:
        return await client._runners.current() if kind is AsyncioRunner else ThreadRunner(client._core)

    client = AsyncClient(scripted.node(GRANTING))
    runner = asyncio.run(current())
    defer(client, ["r"] * 3)
    runner.clean_up(time.monotonic() + DEADLINE)
    if kind is ThreadRunner:
        runner.close()
    eventually("all are released", lambda: released(scripted) == 3)


BYSTANDERS = """
import contextlib, sys, ratequeue

leases = []
for _ in range(4):
    leases.append(ratequeue.Client(sys.argv[1]).acquire("r").open())
    with contextlib.suppress(ratequeue.Unavailable):
        ratequeue.Client(sys.argv[1], retry_timeout=0.2).try_acquire("far").open()
"""


@pytest.mark.simulated
def test_the_exit_releases_the_leases_of_all_clients_before_it_waits_for_cleanups(scripted: Scripted) -> None:
    url = scripted.node(lambda request: "hang" if request.resource == "far" else scripted.choose({}, request))
    subprocess.run([sys.executable, "-c", BYSTANDERS, url], check=True, timeout=DEADLINE)
    assert released(scripted) == 4


@pytest.mark.simulated
def test_the_exit_waits_for_cleanups_although_the_outbox_is_in_use(scripted: Scripted) -> None:
    script = """
import os, sys, ratequeue
from ratequeue._core import wire
from ratequeue._core.flows import abandoning
from ratequeue._runtime import runner

client = ratequeue.Client(sys.argv[1])
core, request = client._runners.current().core, wire.acquire_request("r", 1, 0, 5, None, None, None, None)
abandoning._unused_release(core, request, "g.earlier", False)
core.deferred.add(request)
runner.clean_up_all(4)
os._exit(0)
"""
    url = scripted.node({"cleanup": ["after 2200: 200 held"]})
    subprocess.run([sys.executable, "-c", script, url], check=True, timeout=DEADLINE)
    assert released(scripted) == 2
