"""Cleanups by key: their batches, and their end with the client or the process."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import subprocess
import sys
import threading
import time
from dataclasses import replace
from typing import Any, Callable

import pytest
from gateway import gateway
from test_flows import HELD, Played, answer
from test_rules import requests
from waiting import eventually

import ratequeue
from ratequeue._core import deferred, wire
from ratequeue._core.effects import Send
from ratequeue._core.flows import abandoning
from ratequeue._core.flows.grants import Attempt
from ratequeue._runtime.loops import AsyncioRunner
from ratequeue._runtime.threads import ThreadRunner
from ratequeue.aio import AsyncClient
from ratequeue.testing import Node

DEADLINE = 60.0


class Nodes:
    """Fake nodes that ignore the cancel header, and so grant every acquire and cleanup."""

    def __init__(self, count: int) -> None:
        self.modes: list[Any] = [0] * count
        self.acquired: list[str] = []
        """The lease id of each acquire received, in order."""
        self.released: set[str] = set()
        self.requests = 0
        self.stalled: set[str] = set()
        """A request hangs if it has an acquire of one of these resources."""
        self._listeners = [socket.create_server(("127.0.0.1", 0), backlog=256) for _ in range(count)]
        self.urls = [f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in self._listeners]
        for node in range(count):
            threading.Thread(target=self._accept, args=(node,), daemon=True).start()

    def close(self) -> None:
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def _accept(self, node: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listeners[node].accept()
                threading.Thread(target=self._serve, args=(node, connection), daemon=True).start()

    def _serve(self, node: int, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as stream, contextlib.suppress(OSError):
            for path, headers, body in requests(stream):
                self.requests += 1
                key = headers.get("idempotency-key", "")
                names = {item.get("resource") for item in body.get("items", [])} | set(path.split("/"))
                mode = "hang" if names & self.stalled else self.modes[node]
                items = [self._receive(path, key, item, mode) for item in body.get("items", [body])]
                if mode != "hang":
                    time.sleep(mode / 1000 if "/acquire" in path else 0)
                    content = json.dumps({"items": items} if "items" in body else items[0]).encode()
                    connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(content), content))

    def _receive(self, path: str, key: str, item: dict[str, Any], mode: Any) -> dict[str, Any]:
        if "/acquire" in path:
            self.acquired.append(lease_id := f"g.{item.get('key', key)}")
            resource = item.get("resource") or path.split("/")[3]
            return {**HELD, "status": 200, "id": lease_id, "resource": resource, "expires_in_ms": 600_000}
        lease_id = item.get("id") or path.split("/")[3]
        if mode != "hang":
            self.released.add(lease_id)
        return {"status": 200, "id": lease_id, "state": "released"}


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
def test_deferred_cleanups_outlive_their_loop_and_are_logged_at_exit(kind: str, recovers: bool) -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = ["hang"]
        command, pipe = [sys.executable, "-c", SURGE, nodes.urls[0], kind], subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
            assert process.stdout
            assert process.stdout.readline() == "failed\n"
            if recovers:
                nodes.modes = [0]
                eventually("all are released", lambda: len(nodes.released) == 50, DEADLINE)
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
def test_a_stalled_resource_blocks_no_cleanup_of_another() -> None:
    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls, retry_timeout=1) as client:
        nodes.stalled = {"far"}
        defer(client, ["far", "r"] * 5)
        client._runners.current().run(abandon(client._core, "far"))
        client._runners.current().run(abandon(client._core))
        eventually("all of r are released", lambda: len(nodes.released) == 6)
        nodes.stalled = set()


@pytest.mark.simulated
def test_a_resource_has_one_batch_in_flight_and_none_is_skipped() -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = ["hang"]
        with ratequeue.Client(nodes.urls) as client:
            defer(client, ["r"] * 600)
        assert len(set(nodes.acquired)) == wire.BATCH_ITEMS_MAX
        nodes.modes = [0]
        eventually("all are released", lambda: len(nodes.released) == 600, DEADLINE)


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
def test_the_cleanups_of_many_cancelled_acquires_are_batched() -> None:
    async def cancel_all() -> None:
        async with AsyncClient(nodes.urls) as client:
            tasks = [asyncio.create_task(client.acquire("r").open()) for _ in range(200)]
            await asyncio.to_thread(eventually, "all are in flight", lambda: len(nodes.acquired) == 200)
            nodes.modes, nodes.requests = [100], 0
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = [1000]
        asyncio.run(cancel_all())
        eventually("all are released", lambda: len(nodes.released) == 200)
        assert nodes.requests < 20


@pytest.mark.simulated
@pytest.mark.parametrize(("key", "releases"), [(None, []), ("job-1", [{"used": 0}])])
def test_a_lost_grant_needs_a_release_only_under_the_key_of_a_caller(
    ratequeue_node: Node, make: Callable[..., str], key: str | None, releases: list[dict[str, int]]
) -> None:
    name = make(slots=1)
    with gateway(ratequeue_node.url) as gate, ratequeue.Client(gate.url) as client:
        gate.loses = lambda seen: seen.action == "acquire"
        with pytest.raises(ratequeue.Unavailable):
            client.acquire(name, timeout=0, retry_timeout=0.5, idempotency_key=key).open()
        gate.loses = lambda _: False
        assert (ratequeue.flush(DEADLINE), client.stats(name)["held"]) == (True, 0)
        assert gate.bodies("release") == releases


@pytest.mark.simulated
def test_a_closed_client_retries_its_cleanups_for_the_retry_timeout(caplog: pytest.LogCaptureFixture) -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = ["hang"]
        with ratequeue.Client(nodes.urls, retry_timeout=0.3) as client, pytest.raises(ratequeue.Unavailable):
            client.try_acquire("r").open()
        eventually("the cleanup ends", lambda: "were not cleaned up" in caplog.text)
        eventually("its thread ends", lambda: not client._runners.current()._threads)


@pytest.mark.simulated
@pytest.mark.parametrize("kind", [ThreadRunner, AsyncioRunner])
def test_an_ending_runner_sends_the_cleanups_that_have_no_flow(kind: Any) -> None:
    async def current() -> Any:
        return await client._runners.current() if kind is AsyncioRunner else ThreadRunner(client._core)

    with contextlib.closing(Nodes(1)) as nodes:
        client = AsyncClient(nodes.urls)
        runner = asyncio.run(current())
        defer(client, ["r"] * 3)
        runner.clean_up(time.monotonic() + DEADLINE)
        if kind is ThreadRunner:
            runner.close()
        eventually("all are released", lambda: len(nodes.released) == 3)


@pytest.mark.parametrize("count", [1, 32])
def test_denied_cleanups_are_logged(count: int, caplog: pytest.LogCaptureFixture) -> None:
    def deny(send: Send) -> Any:
        return replace(answer(send, {"code": "forbidden", "message": "no"}), status=403)

    played = Played(deny)
    for _ in range(count):
        played.run(abandon(played.core))
    played.run(abandoning.send_deferred(played.core))
    assert f"{count} failed acquires, such as one of r, were not cleaned up" in caplog.text


@pytest.mark.simulated
def test_a_release_outlasts_the_retry_timeout(caplog: pytest.LogCaptureFixture) -> None:
    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls) as client:
        with client.acquire("r"):
            client._core.settings = replace(client._core.settings, retry_timeout=0.3)
            nodes.modes = ["hang"]
        assert "could not be released" in caplog.text
        nodes.modes = [0]
        eventually("the lease is released", lambda: nodes.released)


BYSTANDERS = """
import contextlib, sys, ratequeue

leases = []
for _ in range(4):
    leases.append(ratequeue.Client(sys.argv[1]).acquire("r").open())
    with contextlib.suppress(ratequeue.Unavailable):
        ratequeue.Client(sys.argv[1], retry_timeout=0.2).try_acquire("far").open()
"""


@pytest.mark.simulated
def test_the_exit_releases_the_leases_of_all_clients_before_it_waits_for_cleanups() -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.stalled = {"far"}
        subprocess.run([sys.executable, "-c", BYSTANDERS, nodes.urls[0]], check=True, timeout=DEADLINE)
        assert len(nodes.released) == 4


@pytest.mark.simulated
def test_the_exit_waits_for_cleanups_although_the_outbox_is_in_use() -> None:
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
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = [2200]
        subprocess.run([sys.executable, "-c", script, nodes.urls[0]], check=True, timeout=DEADLINE)
        assert len(nodes.released) == 2
