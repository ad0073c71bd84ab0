"""Calls that a load balancer before the nodes cuts while they wait: the place in the queue outlives them."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import ExitStack
from typing import Any, Callable

import pytest
from balancer import HOW, balancing
from virtual_clock import bound
from waiting import eventually

import ratequeue
from ratequeue.aio import AsyncClient
from ratequeue.testing import Node

pytestmark = pytest.mark.simulated

Make = Callable[..., str]
# Far less than the wait: what a call that was cut took must not count as time in which no node decides.
OPTIONS: list[dict[str, Any]] = [{"retry_timeout": 1.0}, {"on_unavailable": "allow"}]


def wait_in_thread(url: str, name: str, timeout: float, **options: Any) -> tuple[threading.Thread, list[Any]]:
    """Waits in the queue in another thread; returns the outcome, and how long it took."""
    outcome: list[Any] = []

    def run() -> None:
        began = time.monotonic()
        with ratequeue.Client(url, **options) as client:
            try:
                with client.acquire(name, timeout=timeout) as lease:
                    outcome.append("degraded" if lease.degraded else "granted")
            except ratequeue.RateQueueError as error:
                outcome.append(error)
        outcome.append(time.monotonic() - began)

    thread = threading.Thread(target=run)
    thread.start()
    return thread, outcome


def test_a_wait_outlives_calls_that_are_cut(client: ratequeue.Client, make: Make, ratequeue_node: Node) -> None:
    with ExitStack() as balancers:
        waits = []
        with ExitStack() as holders:
            for how in HOW:
                balancer = balancers.enter_context(balancing(ratequeue_node.url, how, 1.0))
                for options in OPTIONS:
                    name = make()
                    holders.enter_context(client.acquire(name))
                    waits.append((how, balancer, *wait_in_thread(balancer.url, name, 6, **options)))
            time.sleep(4)
        for how, balancer, thread, outcome in waits:
            thread.join(10)
            assert outcome[0] == "granted", how
            assert 4 <= outcome[1] < bound(6)
            assert balancer.cuts >= 1
            # Not a call the more than it takes: each second one that is held and one that is not, for each of both.
            assert balancer.calls <= 28


def test_a_call_that_was_cut_is_held_for_less_time(client: ratequeue.Client, make: Make, ratequeue_node: Node) -> None:
    with ExitStack() as balancers:
        waits = []
        with ExitStack() as holders:
            for how in HOW:
                balancer = balancers.enter_context(balancing(ratequeue_node.url, how, 2.0))
                name = make()
                holders.enter_context(client.acquire(name))
                waits.append((how, balancer, *wait_in_thread(balancer.url, name, 20)))
            time.sleep(7)
        for how, balancer, thread, outcome in waits:
            thread.join(10)
            assert outcome[0] == "granted", how
            # Once; twice when this machine is so busy that an answer comes half a second late.
            assert 1 <= balancer.cuts <= 2, how


def test_the_wait_ends_in_time(client: ratequeue.Client, make: Make, ratequeue_node: Node) -> None:
    name = make()
    with balancing(ratequeue_node.url, "reset", 1.0) as balancer, client.acquire(name):
        thread, outcome = wait_in_thread(balancer.url, name, 3)
        thread.join(10)
        assert isinstance(outcome[0], ratequeue.WaitTimeout)
        assert outcome[1] < bound(4.5)
        assert client.stats(name)["queue_depth"] == 0


def test_the_same_with_asyncio(client: ratequeue.Client, make: Make, ratequeue_node: Node) -> None:
    async def play(url: str) -> None:
        name = make()
        async with AsyncClient(url, retry_timeout=1) as own:

            async def wait() -> str:
                async with own.acquire(name, timeout=6):
                    return "granted"

            holder = client.acquire(name).open()
            granted = asyncio.create_task(wait())
            cancelled = asyncio.create_task(wait())
            await asyncio.sleep(2.5)
            assert client.stats(name)["queue_depth"] == 2
            cancelled.cancel()
            await asyncio.to_thread(
                eventually, "the place is given up", lambda: client.stats(name)["queue_depth"] == 1, bound(1)
            )
            await asyncio.sleep(1)
            holder.release()
            assert await granted == "granted"

    async def run(urls: list[str]) -> None:
        await asyncio.gather(*map(play, urls))

    with ExitStack() as balancers:
        asyncio.run(run([balancers.enter_context(balancing(ratequeue_node.url, how, 1.0)).url for how in HOW]))


def test_ctrl_c_between_cuts_gives_the_place_up(client: ratequeue.Client, make: Make, ratequeue_node: Node) -> None:
    name = make()
    with balancing(ratequeue_node.url, "eof", 1.0) as balancer, ratequeue.Client(balancer.url) as own:
        run = own._runners.current()._send

        def interrupted(effect: Any) -> Any:
            reply = run(effect)
            if balancer.cuts == 2:
                own._runners.current()._send = run  # type: ignore
                raise KeyboardInterrupt
            return reply

        own._runners.current()._send = interrupted  # type: ignore
        with client.acquire(name):
            with pytest.raises(KeyboardInterrupt), own.acquire(name, timeout=30):
                pass
            eventually("the place is given up", lambda: client.stats(name)["queue_depth"] == 0, bound(1))
