"""Outages and overloads: the cases of ``sdk/conformance`` (see the README there), and those that need many calls."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any, Callable, NamedTuple

import pytest
import test_rules
from cluster import nowhere
from test_flows import HELD, NO_QUORUM, RPM, VIEW, WAITING, Played, answer, throttle
from virtual_clock import bound
from waiting import eventually

import ratequeue
from ratequeue._core import descriptors, wire
from ratequeue._core.effects import Send
from ratequeue._core.flows import acquiring
from ratequeue._core.flows.grants import Attempt
from ratequeue._core.retry import FirstAttempt
from ratequeue._core.wire import NoResponse
from ratequeue._runtime import batch
from ratequeue.aio import AsyncClient

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "overload.json").read_text())
CASES_MAX = 8
"""Cases at a time. They share one interpreter."""
QUIET = 0.5
SHED = "429 too-many-requests"


class Seen(NamedTuple):
    kind: str
    headers: dict[str, str]
    body: dict[str, Any]
    at: float


class Fake:
    """The nodes of one case."""

    def __init__(self, nodes: list[Any]) -> None:
        self.seen: list[Seen] = []
        self.urls: list[str] = []
        self.is_over = False
        """Once the call has ended, the nodes grant any other acquire."""
        self._listeners: list[socket.socket] = []
        self._lock = threading.Lock()
        host = next(test_rules.HOSTS)
        self._lease_id = f"g.{host.replace('.', '-')}"
        for node in nodes:
            if node == "down":
                self.urls.append(nowhere(len(self.urls)))
                continue
            self._listeners.append(listener := socket.create_server((host, 0), backlog=256))
            self.urls.append(f"http://{host}:{listener.getsockname()[1]}")
            scripts = {"cleanup": ["410 lease-ended"], **node, "healthz": [node.get("healthz", "200 empty")]}
            scripts = {kind: list(replies) for kind, replies in scripts.items()}
            threading.Thread(target=self._accept, args=(listener, scripts), daemon=True).start()

    def close(self) -> None:
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def of(self, kind: str) -> list[Seen]:
        return [seen for seen in self.seen if seen.kind == kind]

    def _accept(self, listener: socket.socket, scripts: dict[str, list[str]]) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(listener.accept()[0], scripts), daemon=True).start()

    def _serve(self, connection: socket.socket, scripts: dict[str, list[str]]) -> None:
        with connection, connection.makefile("rb") as stream, contextlib.suppress(OSError):
            for path, headers, body in test_rules.requests(stream):
                kind, reply = self._take(path, headers, body, scripts)
                if reply.startswith("after "):
                    delay_ms, _, reply = reply.removeprefix("after ").partition(": ")
                    time.sleep(int(delay_ms) / 1000)
                if reply == "shed":
                    deadline_ms = int(headers["ratequeue-deadline-ms"])
                    time.sleep((deadline_ms - min(deadline_ms / 4, 1000)) / 1000)
                    connection.sendall(problem(429, "connection: close\r\n", retry_after_ms=1000))
                    return
                if reply != "hang":
                    connection.sendall(self._encode(reply, self._lease_id + "-next" * (kind == "next")))

    def _take(
        self, path: str, headers: dict[str, str], body: dict[str, Any], scripts: dict[str, list[str]]
    ) -> tuple[str, str]:
        if path.endswith("/release"):
            kind = "next release" if "-next" in path else "release"
        elif "/acquire" not in path:
            kind = "healthz"
        else:
            kind = "cleanup" if "ratequeue-cancel" in headers else "next" if self.is_over else "acquire"
        with self._lock:
            self.seen.append(Seen(kind, headers, body, time.monotonic()))
            script = scripts.get(kind) or ["200 held" if kind == "next" else "200 released"]
            return kind, script.pop(0) if len(script) > 1 else script[0]

    @staticmethod
    def _encode(reply: str, lease_id: str) -> bytes:
        if reply == SHED:
            return problem(429, retry_after_ms=200)
        if reply == "429 backlog":
            return problem(429, retry_after_ms=10_000)
        if reply == "410 expired":
            return problem(410, code="lease-ended", state="expired", lease=lease_id)
        return test_rules.answer(reply, 60_000, lease_id)


def problem(status: int, head: str = "", **fields: Any) -> bytes:
    body = json.dumps({"status": status, "code": "too-many-requests", **fields})
    return f"HTTP/1.1 {status} X\r\n{head}content-length: {len(body)}\r\n\r\n{body}".encode()


Calls = Callable[[list[dict[str, Any]]], list[tuple[str, float]]]
"""Makes concurrent acquires with these arguments, and returns the outcome and the milliseconds of each."""


def failure(error: ratequeue.RateQueueError, options: dict[str, Any]) -> str:
    rejection = ratequeue.Rejected if options.get("timeout") == 0 else ratequeue.WaitTimeout
    return {rejection: "rejected", ratequeue.Unavailable: "unavailable"}.get(type(error), repr(error))


@contextlib.contextmanager
def in_threads(urls: list[str]) -> Iterator[Calls]:
    def call(options: dict[str, Any]) -> tuple[str, float]:
        began = time.monotonic()
        try:
            with client.acquire(**{"resource": "r", **options}) as lease:
                outcome = "degraded" if lease.degraded else "held"
        except ratequeue.RateQueueError as error:
            outcome = failure(error, options)
        return outcome, 1000 * (time.monotonic() - began)

    with ratequeue.Client(urls) as client, ThreadPoolExecutor(100) as threads:
        yield lambda calls: list(threads.map(call, calls))


@contextlib.contextmanager
def in_tasks(urls: list[str]) -> Iterator[Calls]:
    client, loop = AsyncClient(urls), asyncio.new_event_loop()

    async def call(options: dict[str, Any]) -> tuple[str, float]:
        began = time.monotonic()
        try:
            async with client.acquire(**{"resource": "r", **options}) as lease:
                outcome = "degraded" if lease.degraded else "held"
        except ratequeue.RateQueueError as error:
            outcome = failure(error, options)
        return outcome, 1000 * (time.monotonic() - began)

    async def gather(calls: list[dict[str, Any]]) -> list[tuple[str, float]]:
        return await asyncio.gather(*map(call, calls))

    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield lambda calls: asyncio.run_coroutine_threadsafe(gather(calls), loop).result()
    finally:
        asyncio.run_coroutine_threadsafe(client.aclose(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def play(case: dict[str, Any], connect: Any) -> None:
    expect = case["expect"]
    options = {
        "on_unavailable": case.get("mode", "deny"),
        "timeout": case["timeout_ms"] / 1000 if "timeout_ms" in case else None,
        "retry_timeout": case.get("retry_timeout_ms", 20_000) / 1000,
    }
    with contextlib.closing(Fake(case["nodes"])) as fake, connect(fake.urls) as calls:
        [(outcome, ms)] = calls([{**options, "idempotency_key": case.get("key")}])
        fake.is_over = True
        seen = {"outcome": outcome, "ms": ms, "next": calls([options])[0][0] if "next" in expect else None}
        eventually("the cleanups arrive", lambda: len(fake.of("cleanup")) >= expect.get("cleanups", 0))
        time.sleep(QUIET)
        eventually("the client is quiet", lambda: time.monotonic() > fake.seen[-1].at + QUIET)

    attempts, cleanups = fake.of("acquire"), fake.of("cleanup")
    seen.update(attempts=len(attempts), cleanups=len(cleanups), releases=len(fake.of("release")))
    seen["deadline_ms"] = int(attempts[0].headers["ratequeue-deadline-ms"])
    for name, value in expect.items():
        least, most = value if isinstance(value, list) else (value, value)
        most = 1000 * bound(most / 1000) if name == "ms" else most
        assert seen[name] == value or least <= seen[name] <= most, (name, seen)
    assert all(int(each.headers["ratequeue-deadline-ms"]) > each.body["hold_ms"] for each in attempts)
    for cleanup in cleanups:
        assert cleanup.headers["ratequeue-cancel"] == ("shared" if "key" in case else "unused")
        assert cleanup.headers["idempotency-key"] == attempts[0].headers["idempotency-key"]
        assert cleanup.body == attempts[0].body
        assert "ratequeue-deadline-ms" not in cleanup.headers


@pytest.mark.simulated
@pytest.mark.parametrize("connect", [in_threads, in_tasks])
def test_every_overload_case_holds(connect: Any) -> None:
    assert CASES
    with ThreadPoolExecutor(CASES_MAX) as pool:
        plays = {case["name"]: pool.submit(play, case, connect) for case in CASES}
    wrong = [f"{name}: {error!r}" for name, each in plays.items() if (error := each.exception())]
    assert not wrong, "\n".join(wrong)


@pytest.mark.simulated
@pytest.mark.parametrize("connect", [in_threads, in_tasks])
@pytest.mark.parametrize("resources", [1, 40])
def test_a_timeout_holds_for_acquires_that_queue_in_the_client(
    connect: Any, resources: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(descriptors, "CONNECTIONS_PER_NODE_MAX", 2)
    monkeypatch.setattr(wire, "BATCH_ITEMS_MAX", 2)
    monkeypatch.setattr(batch, "IN_FLIGHT_MAX", 2)
    # The first calls have much more time, and keep the only connection busy.
    calls = [{"resource": f"r{n % resources}", "timeout": 3 if n < 6 else 0.2} for n in range(40)]
    with contextlib.closing(Fake([{"acquire": [f"after 300: {SHED}", "shed"]}])) as fake, connect(fake.urls) as make:
        results = make(calls)
    assert {outcome for outcome, _ in results} == {"rejected"}
    assert all(
        1000 * call["timeout"] - 250 < ms < 1000 * bound(call["timeout"] + 1.5) for call, (_, ms) in zip(calls, results)
    )
    assert len(fake.of("acquire")) < 20


@pytest.mark.simulated
@pytest.mark.parametrize("connect", [in_threads, in_tasks])
@pytest.mark.parametrize(("other", "outcome", "ms"), [(SHED, "rejected", 1000), ("200 held", "held", 2000)])
def test_only_an_overload_cuts_an_attempt_short(connect: Any, other: str, outcome: str, ms: int) -> None:
    fake = Fake([{"acquire": ["after 2000: 200 held", other]}])
    with contextlib.closing(fake), connect(fake.urls) as make, ThreadPoolExecutor(1) as pool:
        slow = pool.submit(make, [{"timeout": 0}])
        eventually("the first is in flight", lambda: fake.seen)
        make([{"timeout": 0, "retry_timeout": 0.3}])
        [(seen, took)] = slow.result()
    assert seen == outcome
    assert ms - 50 < took < 1000 * bound(ms / 1000 + 0.7)


def timed_out(send: Send) -> NoResponse:
    return NoResponse(send.url, "timed out", unsent=False, timed_out=True)


def test_a_grant_just_before_a_hang_does_not_delay_the_outage_mode() -> None:
    played = Played(lambda send: answer(send, HELD), "allow")
    core, request, sent = played.core, wire.acquire_request("r", 1, None, 5, None, None, None), played.now
    first = acquiring.first_send(core, request, None, sent)
    assert not played.open().degraded

    played.play, played.now = timed_out, sent + first.timeout
    attempt = Attempt(first=FirstAttempt(first, sent, timed_out(first), None))
    assert played.run(acquiring.acquire(core, request, attempt, None)).degraded
    assert 2.9 < played.now - sent < 3.1


def test_responses_to_others_do_not_hide_a_resource_without_a_quorum() -> None:
    def play(send: Send) -> Any:
        played.core.nodes.responded(send.url, played.now, played.now + send.timeout)
        return timed_out(send) if len(played.sent) == 1 else answer(send, NO_QUORUM)

    played = Played(play, "allow")
    assert played.open().degraded
    assert 4.4 < played.now - 1000 < 4.6


def test_a_long_suspension_is_not_an_outage() -> None:
    def play(send: Send) -> Any:
        if len(played.sent) > 1:
            return answer(send, HELD)
        played.now += 120
        return timed_out(send)

    played = Played(play, "allow")
    assert not played.open().degraded


def test_the_end_of_the_grace_period_does_not_shorten_the_window() -> None:
    def play(send: Send) -> Any:
        return answer(send, WAITING) if played.now < 1004.5 else timed_out(send)

    played = Played(play, "allow")
    played.takes = 0.5
    with pytest.raises(ratequeue.WaitTimeout):
        played.open(timeout=1)


@pytest.mark.parametrize(("known", "seconds"), [(False, 600), (True, 30)])
def test_an_acquire_without_a_timeout_is_shed_for_as_long_as_it_would_wait(known: bool, seconds: int) -> None:
    played = Played(lambda send: throttle(send, 1000), "allow")
    if known:
        played.know(VIEW)
    with pytest.raises(ratequeue.WaitTimeout):
        played.open()
    assert seconds - 1.1 < played.now - 1000 <= seconds
    assert played.background == []


def test_a_shed_extend_of_a_new_grant_does_not_open_the_outage_mode() -> None:
    def play(send: Send) -> Any:
        played.takes = 2.0 if len(played.sent) == 1 else 0.001
        is_extend = send.request.path.endswith("extend")
        return throttle(send, 1000) if is_extend else answer(send, {**HELD, "expires_in_ms": 1000})

    played = Played(play, "allow")
    assert not played.open().degraded
    assert [path.rpartition("/")[2] for _, path in played.sent] == ["acquire", "extend", "acquire"]


@pytest.mark.parametrize(("timeout", "error", "keys"), [(9, "WaitTimeout", 5), (0, "Rejected", 1)])
def test_a_lapsed_grant_is_acquired_again_until_the_timeout(timeout: int, error: str, keys: int) -> None:
    seen = set()

    def lapse(send: Send) -> Any:
        seen.add(send.request.headers["idempotency-key"])
        return replace(answer(send, {"code": "lease-ended", "state": "lapsed"}), status=410)

    played = Played(lapse)
    played.takes = 2.0
    with pytest.raises(getattr(ratequeue, error), match="lapsed"):
        played.open(timeout=timeout)
    assert len(seen) == keys


@pytest.mark.parametrize("limits", [None, RPM], ids=["unknown limits", "a load above the share"])
def test_an_acquire_that_the_fallback_cannot_grant_tries_the_nodes_in_an_outage_of_all(limits: Any) -> None:
    played = Played(timed_out, ratequeue.local(0.5, limits))
    with pytest.raises(ratequeue.Unavailable):
        played.open("other")
    played.core.nodes.unreachable("http://a", played.now, played.now)
    played.play = lambda send: answer(send, HELD)
    assert not played.open().degraded
