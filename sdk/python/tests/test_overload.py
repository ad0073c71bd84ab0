"""Overloaded nodes: the cases of ``sdk/conformance`` (see the README there), and the end of a client with deferred cleanups."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any, Callable

import pytest
from test_flows import HELD, RPM, Played, answer
from test_rules import requests
from waiting import eventually

import ratequeue
from ratequeue._core import deferred, overload, wire
from ratequeue._core.effects import Send
from ratequeue._core.flows import abandoning, acquiring
from ratequeue._core.flows.grants import Attempt
from ratequeue._core.retry import FirstAttempt
from ratequeue._core.wire import NoResponse
from ratequeue._runtime.loops import AsyncioRunner
from ratequeue._runtime.threads import ThreadRunner
from ratequeue.aio import AsyncClient

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "overload.json").read_text())
CALL_INTERVAL = 0.01
DEADLINE = 60.0


class Nodes:
    """The fake nodes of one case."""

    def __init__(self, count: int) -> None:
        self.modes: list[Any] = [0] * count
        self.acquired: list[str] = []
        """The lease id of each acquire received, in order."""
        self.released: set[str] = set()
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
            for path, key, body in requests(stream):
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


Calls = Callable[[int], list[str]]
"""Makes a number of acquires, and returns their outcomes."""


@contextlib.contextmanager
def in_threads(urls: list[str], retry_timeout: float) -> Iterator[Calls]:
    def call(nth: int) -> str:
        time.sleep(nth * CALL_INTERVAL)
        try:
            with client.acquire("r", timeout=0):
                return "held"
        except ratequeue.Unavailable:
            return "unavailable"

    with ratequeue.Client(urls, retry_timeout=retry_timeout) as client, ThreadPoolExecutor(100) as threads:
        yield lambda count: list(threads.map(call, range(count)))


@contextlib.contextmanager
def in_tasks(urls: list[str], retry_timeout: float) -> Iterator[Calls]:
    client, loop = AsyncClient(urls, retry_timeout=retry_timeout), asyncio.new_event_loop()

    async def call(nth: int) -> str:
        await asyncio.sleep(nth * CALL_INTERVAL)
        try:
            async with client.acquire("r", timeout=0):
                return "held"
        except ratequeue.Unavailable:
            return "unavailable"

    def calls(count: int) -> list[str]:
        return [each.result() for each in [asyncio.run_coroutine_threadsafe(call(n), loop) for n in range(count)]]

    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield calls
    finally:
        asyncio.run_coroutine_threadsafe(client.aclose(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def play(case: dict[str, Any], connect: Any) -> None:
    count, retry_timeout = len(case["phases"][0]["nodes"]), case.get("retry_timeout_ms", 3000) / 1000
    with contextlib.closing(Nodes(count)) as nodes, connect(nodes.urls, retry_timeout) as calls:
        for phase in case["phases"]:
            nodes.modes = phase["nodes"]
            assert set(calls(phase["calls"])) == {phase["outcome"]}, case["name"]
        before = len(nodes.acquired)
        time.sleep(case.get("linger_ms", 0) / 1000)
        assert len(set(nodes.acquired[before:])) <= case.get("cleanups_max", float("inf")), case["name"]
        nodes.modes = [0] * count
        eventually(f"{case['name']}: all are released", lambda: nodes.released >= set(nodes.acquired), DEADLINE)


@pytest.mark.slow
@pytest.mark.xdist_group("rules")
@pytest.mark.parametrize("connect", [in_threads, in_tasks])
def test_every_overload_case_holds(connect: Any) -> None:
    assert CASES
    with ThreadPoolExecutor(len(CASES)) as cases:
        list(cases.map(lambda case: play(case, connect), CASES))


def timed_out(send: Send) -> NoResponse:
    return NoResponse(send.url, "timed out", unsent=False, timed_out=True)


def test_slow_responses_prolong_an_overload_and_prompt_ones_let_it_end() -> None:
    timeouts: list[float] = []

    def grant(send: Send) -> Any:
        timeouts.append(send.timeout)
        return answer(send, HELD)

    played = Played(timed_out, retry_timeout=1)
    for _ in range(overload.LATE_MAX):
        with pytest.raises(ratequeue.Unavailable):
            played.open(timeout=0)
    played.play = grant
    for played.takes, last_timeout in (0.7, 1.0), (0.3, 0.5):
        for _ in range(50):
            played.open(timeout=0)
        assert timeouts[-1] == pytest.approx(last_timeout)


def test_a_backlog_for_connections_to_an_overloaded_node_fails_unsent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ThreadRunner, "requests_max", 1)
    monkeypatch.setattr(overload, "WINDOW", 600)

    def is_granted(_: int) -> bool:
        with contextlib.suppress(ratequeue.Unavailable), client.try_acquire("r") as lease:
            return lease is not None
        return False

    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls) as client:
        nodes.modes = [100]
        for _ in range(overload.LATE_MAX):
            client._core.nodes.overload.record_late(nodes.urls[0], client._core.clock())
        with ThreadPoolExecutor(100) as threads:
            granted = sum(threads.map(is_granted, range(100)))
        assert 0 < granted <= len(set(nodes.acquired)) < 100


def test_an_acquire_that_waits_keeps_its_place_in_the_backlog_past_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """``timeout`` bounds the wait in the server's queue. A batch job relies on these late grants after a brief hang."""
    monkeypatch.setattr(ThreadRunner, "requests_max", 1)
    monkeypatch.setattr(overload, "WINDOW", 600)

    def is_granted(_: int) -> bool:
        with contextlib.suppress(ratequeue.WaitTimeout), client.acquire("r", timeout=0.2):
            return True
        return False

    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls, retry_timeout=1.5) as client:
        nodes.modes = [100]
        for _ in range(overload.LATE_MAX):
            client._core.nodes.overload.record_late(nodes.urls[0], client._core.clock())
        with ThreadPoolExecutor(30) as threads:
            granted = sum(threads.map(is_granted, range(30)))
    assert granted == len(set(nodes.acquired)) == 30


def test_a_grant_just_before_a_hang_does_not_keep_an_acquire_from_failing_open() -> None:
    played = Played(lambda send: answer(send, HELD), "allow")
    core, request, sent = played.core, wire.acquire_request("r", 1, 0, 5, None, None, None), played.now
    first = acquiring.first_send(core, request, None, sent)
    assert not played.open().degraded

    played.play, played.now = timed_out, sent + first.timeout
    for _ in range(overload.LATE_MAX):
        core.nodes.overload.record_late(first.url, played.now)
    attempt = Attempt(first=FirstAttempt(first, sent, timed_out(first), None))
    assert played.run(acquiring.acquire(core, request, attempt, None)).degraded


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


@pytest.mark.slow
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


@pytest.mark.parametrize("limits", [None, RPM], ids=["unknown limits", "a load above the share"])
def test_an_acquire_that_the_fallback_cannot_grant_tries_the_nodes_in_an_outage_of_all(limits: Any) -> None:
    played = Played(timed_out, ratequeue.local(0.5, limits))
    with pytest.raises(ratequeue.Unavailable):
        played.open("other")
    played.core.nodes.unreachable("http://a", played.now, played.now)
    played.play = lambda send: answer(send, HELD)
    assert not played.open().degraded


def overloaded(core: Any) -> Any:
    for url in core.nodes.urls * overload.LATE_MAX:
        core.nodes.overload.record_late(url, core.clock())
    return core


def abandon(core: Any, resource: str = "r") -> Any:
    """Returns the flow that cleans up an acquire without a response."""
    request = wire.acquire_request(resource, 1, 0, 5, None, None, None, None)
    return abandoning.abandon(core, request, Attempt(sent=True, outcome_unknown=True), 1.0)


def defer(client: Any, resources: list[str]) -> None:
    """Queues cleanups, and starts no flow for them."""
    for resource in resources:
        list(abandon(overloaded(client._core), resource))


def test_a_health_check_does_not_make_attempts_patient() -> None:
    core = overloaded(ratequeue.Client(["http://127.0.0.1:1", "http://127.0.0.1:2"])._core)
    nodes, now = core.nodes, core.clock()
    nodes.reachable(nodes.urls[0], now)
    assert not nodes.deserves_patience(nodes.urls[0], now)
    nodes.responded(nodes.urls[0], now, now)
    assert nodes.deserves_patience(nodes.urls[0], now)


def test_a_stalled_resource_blocks_no_cleanup_of_another() -> None:
    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls, retry_timeout=1) as client:
        nodes.stalled = {"far"}
        defer(client, ["far", "r"] * 5)
        client._runners.current().run(abandon(client._core, "far"))
        client._runners.current().run(abandon(client._core))
        eventually("all of r are released", lambda: len(nodes.released) == 6)
        nodes.stalled = set()


def test_a_resource_keeps_its_turn_while_all_other_flows_are_stalled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deferred, "BATCH_FOR", 60)
    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls) as client:
        nodes.stalled = {f"far{nth}" for nth in range(2 * deferred.FLOWS_MAX)}
        defer(client, ["r"] * 100 + list(nodes.stalled))
        client._runners.current().start_deferred()
        eventually("all of r are released", lambda: len(nodes.released) == 100)
        nodes.stalled = set()


def test_a_cleanup_does_not_wait_for_the_backlogs_of_other_resources() -> None:
    with contextlib.closing(Nodes(1)) as nodes, ratequeue.Client(nodes.urls) as client:
        nodes.modes = [20]
        defer(client, [f"busy{nth}" for nth in range(deferred.FLOWS_MAX)] * 40 + ["r"])
        *_, [(request, _)] = client._core.deferred._queues.values()
        client._runners.current().start_deferred()
        eventually("all are released", lambda: len(nodes.released) == 40 * deferred.FLOWS_MAX + 1)
        assert nodes.acquired.index(f"g.{request.key}") < len(nodes.acquired) / 2


def test_closing_sends_the_batches_concurrently() -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = ["hang"]
        with ratequeue.Client(nodes.urls, retry_timeout=6) as client:
            defer(client, ["r"] * 600)
        eventually("all are in flight", lambda: len(set(nodes.acquired)) == 600)
        nodes.modes = [0]
        eventually("all are released", lambda: len(nodes.released) == 600)


def test_closing_finishes_some_batches_before_it_begins_all() -> None:
    """Each cleanup may create a lease, which is billed if the process exits before its release."""
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = ["hang"]
        with ratequeue.Client(nodes.urls, retry_timeout=6) as client:
            defer(client, ["r"] * 3000)
        assert len(set(nodes.acquired)) <= 1024 + deferred.BATCH_MAX
        client._core.deferred.give_up("the test has ended")
        nodes.modes = [0]


def test_a_closed_client_retries_its_cleanups_for_the_retry_timeout(caplog: pytest.LogCaptureFixture) -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = ["hang"]
        with ratequeue.Client(nodes.urls, retry_timeout=0.3) as client, pytest.raises(ratequeue.Unavailable):
            client.try_acquire("r").open()
        eventually("the cleanup ends", lambda: "were not cleaned up" in caplog.text)
        eventually("its thread ends", lambda: not client._runners.current()._threads)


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


@pytest.mark.parametrize("count", [1, deferred.BATCH_MAX])
def test_denied_cleanups_are_logged_and_none_fails_unsent(count: int, caplog: pytest.LogCaptureFixture) -> None:
    def deny(send: Send) -> Any:
        assert not send.request.fails_fast
        return replace(answer(send, {"code": "forbidden", "message": "no"}), status=403)

    played = Played(deny)
    for _ in range(count):
        played.run(abandon(overloaded(played.core) if count > 1 else played.core))
    played.run(abandoning.send_deferred(played.core))
    assert f"{count} failed acquires, such as one of r, were not cleaned up" in caplog.text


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


def test_the_exit_releases_the_leases_of_all_clients_before_it_waits_for_cleanups() -> None:
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.stalled = {"far"}
        subprocess.run([sys.executable, "-c", BYSTANDERS, nodes.urls[0]], check=True, timeout=DEADLINE)
        assert len(nodes.released) == 4


def test_the_exit_waits_for_cleanups_although_the_outbox_is_in_use() -> None:
    script = """
import os, sys, ratequeue
from ratequeue._core import wire
from ratequeue._core.flows import abandoning
from ratequeue._runtime import runner

client = ratequeue.Client(sys.argv[1])
core, request = client._runners.current().core, wire.acquire_request("r", 1, 0, 5, None, None, None, None)
abandoning._unused_release(core, request, "g.earlier", False)
core.deferred.add(request, core.clock())
runner.clean_up_all(4)
os._exit(0)
"""
    with contextlib.closing(Nodes(1)) as nodes:
        nodes.modes = [2200]
        subprocess.run([sys.executable, "-c", script, nodes.urls[0]], check=True, timeout=DEADLINE)
        assert len(nodes.released) == 2
