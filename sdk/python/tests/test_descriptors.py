"""More waiters than file descriptors."""

from __future__ import annotations

import subprocess
import sys
from typing import Callable

import pytest

from ratequeue._core.polls import PollSlots, Waiter
from ratequeue.testing import Node

PRELUDE = """
import asyncio, os, resource, sys, time
from concurrent.futures import ThreadPoolExecutor
import ratequeue, ratequeue.aio
url, name, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
resource.setrlimit(resource.RLIMIT_NOFILE, (int(sys.argv[4]), resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
"""
# The first holders wait until everyone else is queued. Opening a file stands for the application's own connection.
# Each program prints how many of its waiters were granted the lease with which they had first queued.
PROGRAMS = {
    "asyncio": """
async def main():
    async with ratequeue.aio.AsyncClient(url) as client:
        async def work():
            async with client.acquire(name, timeout=120) as lease:
                open(os.devnull).close()
            return lease.id
        holders = [await client.acquire(name).open() for _ in range(10)]
        done = asyncio.gather(*(work() for _ in range(count)))
        while (await client.stats(name))["queue_depth"] < count and not done.done():
            await asyncio.sleep(0.1)
        queued = {lease["id"] async for lease in client.leases(name, "waiting")}
        await asyncio.sleep(float(sys.argv[5]))
        await asyncio.gather(*(holder.release() for holder in holders))
        print(len(queued.intersection(await done)))
asyncio.run(main())
""",
    "threads": """
with ratequeue.Client(url) as client, ThreadPoolExecutor(count) as threads:
    def work():
        with client.acquire(name, timeout=120) as lease:
            open(os.devnull).close()
        return lease.id
    holders = [client.acquire(name).open() for _ in range(10)]
    done = [threads.submit(work) for _ in range(count)]
    while client.stats(name)["queue_depth"] < count and not any(each.done() for each in done):
        time.sleep(0.1)
    queued = {lease["id"] for lease in client.leases(name, "waiting")}
    time.sleep(float(sys.argv[5]))
    for holder in holders:
        holder.release()
    print(len(queued.intersection(each.result() for each in done)))
""",
}


def run(kind: str, node: Node, name: str, waiters: int, descriptors: int, blocked_for: float) -> None:
    arguments = map(str, (node.url, name, waiters, descriptors, blocked_for))
    done = subprocess.run(
        [sys.executable, "-c", PRELUDE + PROGRAMS[kind], *arguments], capture_output=True, text=True, timeout=180
    )
    assert (done.stdout.strip(), done.stderr) == (str(waiters), "")


@pytest.mark.simulated
@pytest.mark.parametrize("kind", PROGRAMS)
def test_all_waiters_finish(ratequeue_node: Node, make: Callable[..., str], kind: str) -> None:
    run(kind, ratequeue_node, make(slots=10), waiters=100, descriptors=64, blocked_for=0.2)


@pytest.mark.simulated
@pytest.mark.parametrize("kind", PROGRAMS)
def test_parked_waiters_keep_their_positions(ratequeue_node: Node, make: Callable[..., str], kind: str) -> None:
    # Longer than the 15 to 20 s after which the server drops a silent waiter.
    name = make(slots=10, queue={"max_wait_ms": 120_000})
    run(kind, ratequeue_node, name, waiters=400, descriptors=256, blocked_for=21)


def test_slots_go_to_the_head_of_the_queue() -> None:
    slots = PollSlots(lambda: 2)
    first, second, third, fourth, urgent = waiters = [Waiter() for _ in range(5)]
    woken: list[Waiter] = []
    assert [slots.claim(waiter, n) for waiter, n in ((first, 2), (second, 3), (fourth, 5), (third, 4))] == [1, 1, 0, 0]
    for waiter in (third, fourth, urgent):
        waiter.wake = lambda waiter=waiter: woken.append(waiter)

    assert slots.claim(second, 3), "a waiter keeps its slot between polls"
    slots.leave(first)
    assert woken == [third]

    assert not slots.claim(urgent, 1)
    assert not slots.claim(second, 2), "it yields to a waiter that overtook it"
    assert woken == [third, urgent]
    assert [waiter.has_slot for waiter in waiters] == [False, False, True, False, True]


def test_repeated_polls_do_not_grow_the_heap() -> None:
    slots, parked = PollSlots(lambda: 1), Waiter()
    slots.claim(Waiter(), 1)
    for _ in range(1000):
        assert not slots.claim(parked, 2)
    assert len(slots._queues[None].heap) < 100
