"""Calls that begin at the same time, against a real node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Callable

import pytest

import ratequeue.aio as rq
from ratequeue._core import wire
from ratequeue._core.effects import Reply, Send
from ratequeue._core.wire import NoResponse, Response
from ratequeue._runtime import batch
from ratequeue.testing import Node

Make = Callable[..., str]


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Paths of the requests that are made."""
    paths: list[str] = []
    init = batch.Batcher.__init__

    def watched(self: batch.Batcher, exchange: Callable[[Send], Awaitable[Reply]], disabled: Any) -> None:
        def watch(send: Send) -> Awaitable[Reply]:
            paths.append(send.request.path)
            return exchange(send)

        init(self, watch, disabled)

    monkeypatch.setattr(batch.Batcher, "__init__", watched)
    return paths


def test_tasks_that_start_at_once_need_few_requests(ratequeue_node: Node, make: Make, sent: list[str]) -> None:
    name = make(slots=300)

    async def run() -> None:
        held: set[str] = set()
        all_held = asyncio.Event()
        async with rq.AsyncClient(ratequeue_node.url) as client:

            async def work() -> None:
                async with client.acquire(name, timeout=30, metadata={"job": "7"}) as lease:
                    held.add(lease.id)
                    if len(held) == 300:
                        all_held.set()
                    await all_held.wait()

            await asyncio.gather(*(work() for _ in range(300)))
            assert (await client.stats(name))["held"] == 0

    asyncio.run(run())
    assert sent[:2] == ["/v1/acquire:batch"] * 2
    assert sent[2:-1] == ["/v1/release:batch"] * 2


def test_those_that_wait_have_their_places_and_turns(ratequeue_node: Node, make: Make, sent: list[str]) -> None:
    name = make(slots=2)
    most = now = 0

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as client:

            async def work() -> None:
                nonlocal most, now
                async with client.acquire(name, timeout=30):
                    now += 1
                    most = max(most, now)
                    await asyncio.sleep(0.01)
                    now -= 1

            await asyncio.gather(*(work() for _ in range(20)))

    asyncio.run(run())
    assert (most, now) == (2, 0)
    assert sent[0] == "/v1/acquire:batch"


def test_one_that_is_cancelled_leaves_the_others_alone(ratequeue_node: Node, make: Make) -> None:
    name = make(slots=2)

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as client:

            async def work() -> str:
                async with client.acquire(name, timeout=30) as lease:
                    return lease.id

            for turns in range(4):
                tasks = [asyncio.create_task(work()) for _ in range(5)]
                for _ in range(turns):
                    await asyncio.sleep(0)
                tasks[0].cancel()
                done = await asyncio.gather(*tasks, return_exceptions=True)
                assert isinstance(done[0], asyncio.CancelledError)
                assert len({str(lease) for lease in done[1:]}) == 4
        async with rq.AsyncClient(ratequeue_node.url) as client:
            stats = await client.stats(name)
            assert (stats["held"], stats["queue_depth"]) == (0, 0)

    asyncio.run(run())


def test_a_call_is_not_repeated_while_its_request_is_under_way() -> None:
    """A call that was cancelled is asked for again, to release what it has got. Before it is decided that would find nothing."""

    async def run() -> list[str]:
        log = []
        begun = asyncio.Event()

        async def exchange(send: Send) -> Reply:
            log.append("asked")
            begun.set()
            await asyncio.sleep(0.05)
            log.append("answered")
            return NoResponse(send.url, "reset", unsent=False)

        together = batch.Batcher(exchange, {})
        sends = [Send("http://a", wire.acquire_request("r", 1, 0, 5, None, key, None).http(0), 1.0) for key in "ab"]
        both = [asyncio.create_task(together.send(send)) for send in sends]
        await begun.wait()
        both[0].cancel()
        await together.send(sends[0])
        assert isinstance(await both[1], NoResponse)
        return log

    assert asyncio.run(run()) == ["asked", "answered"] * 2


def test_a_transient_failure_applies_to_every_item() -> None:
    late = NoResponse("http://a", "timeout", unsent=False, timed_out=True)
    for reply in (late, *(Response("http://a", status, {}, b"{}", 0.0) for status in (408, 429, 502, 503))):
        assert batch.split(reply, 2) == [reply, reply]


def test_any_other_failure_makes_the_items_go_separately() -> None:
    malformed = [(200, b"<html>"), (200, b'{"items":[]}'), (200, b'{"items":[1,2]}')]
    for status, content in [*malformed, (400, b"{}"), (403, b""), (404, b"{}"), (501, b"")]:
        assert batch.split(Response("http://a", status, {}, content, 0.0), 2) is None
