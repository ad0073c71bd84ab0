"""The batches of asyncio tasks that start at the same time."""

from __future__ import annotations

import asyncio
from typing import Callable

from driver.scripted import Scripted

import ratequeue.aio as rq
from ratequeue._core import wire
from ratequeue._core.effects import Reply, Send
from ratequeue._core.wire import NoResponse, Response
from ratequeue._runtime import batch
from ratequeue.testing import Node

Make = Callable[..., str]


def test_the_waiters_of_a_batch_are_granted_in_turn(ratequeue_node: Node, scripted: Scripted, make: Make) -> None:
    name = make(slots=2)
    most = now = 0

    async def run() -> None:
        async with rq.AsyncClient(scripted.gateway(ratequeue_node.url).url) as client:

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
    assert scripted.requests[0].kind == "acquire:batch"


def test_a_cancelled_task_does_not_affect_its_batch(ratequeue_node: Node, make: Make) -> None:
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


def test_an_acquire_is_not_repeated_while_its_batch_is_in_flight() -> None:
    """A cancelled acquire is repeated to release its lease. Before its batch is decided, that would find none."""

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


def test_a_missing_batch_route_is_not_tried_again_in_another_event_loop(scripted: Scripted) -> None:
    client = rq.AsyncClient(scripted.node({"acquire:batch": ["404 not-found"], "release:batch": ["404 not-found"]}))

    async def run() -> None:
        leases = await asyncio.gather(*(client.acquire("r").open() for _ in range(3)))
        await asyncio.gather(*(lease.release() for lease in leases))

    for _ in range(2):
        asyncio.run(run())
    assert [len(scripted.received(kind)) for kind in ("acquire:batch", "release:batch", "release")] == [1, 1, 6]


def test_a_transient_failure_applies_to_every_item() -> None:
    late = NoResponse("http://a", "timeout", unsent=False, timed_out=True)
    for reply in (late, *(Response("http://a", status, {}, b"{}", 0.0) for status in (408, 429, 502, 503))):
        assert batch.split(reply, 2) == [reply, reply]


def test_any_other_failure_makes_the_items_go_separately() -> None:
    malformed = [(200, b"<html>"), (200, b'{"items":[]}'), (200, b'{"items":[1,2]}')]
    for status, content in [*malformed, (400, b"{}"), (403, b""), (404, b"{}"), (501, b"")]:
        assert batch.split(Response("http://a", status, {}, content, 0.0), 2) is None
