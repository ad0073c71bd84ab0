"""A client's own overload is not an outage: many waiters, few connections and a blocked event loop."""

from __future__ import annotations

import asyncio
import itertools
import json
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from relay import Relay
from test_flows import HELD, WAITING, Played, answer
from waiting import eventually

import ratequeue
from ratequeue._core import backlog, descriptors, polls, wire
from ratequeue._core.flows import acquiring, waiting
from ratequeue._core.flows.grants import Attempt
from ratequeue._core.polls import PollSlots, Waiter
from ratequeue._core.wire import NoResponse
from ratequeue._runtime import batch
from ratequeue._runtime.threads import ThreadRunner
from ratequeue.aio import AsyncClient

QUEUE = {"max_wait_ms": 600_000}


@pytest.fixture
def few_slots(monkeypatch):
    """Makes a hundred waiters a crowd that is polled every 0.2 s."""
    monkeypatch.setattr(polls, "SLOTS", PollSlots(lambda: 4))
    monkeypatch.setattr(waiting, "PARKED_MANY", 0)
    monkeypatch.setattr(waiting, "PARK_MAX", 0.2)
    monkeypatch.setattr(backlog, "PARK_MAX", 0.2)


def test_a_burst_of_tasks_stays_limited(ratequeue_node, make, caplog):
    name = make(slots=5, queue=QUEUE)

    async def run(url):
        async with AsyncClient(url, on_unavailable="allow") as client:
            tasks = [asyncio.create_task(client.acquire(name).open()) for _ in range(2000)]
            while (await client.stats(name))["queue_depth"] < 1995 and sum(task.done() for task in tasks) <= 5:  # noqa: ASYNC110
                await asyncio.sleep(0.2)
            await asyncio.to_thread(eventually, "the grants arrive", lambda: sum(task.done() for task in tasks) >= 5)
            await asyncio.sleep(0.5)  # No other task may finish.
            leases = [task.result() for task in tasks if task.done()]
            await client.resources.delete(name)
            await asyncio.gather(*tasks, *(lease.release() for lease in leases), return_exceptions=True)
            return [lease.degraded for lease in leases]

    with Relay(ratequeue_node.url, delay=0.08) as relay:
        assert asyncio.run(run(relay.url)) == [False] * 5
    assert "unavailable" not in caplog.text


@pytest.mark.simulated
def test_threads_sleep_until_their_turn_and_fail_together_when_the_node_hangs(scripted, monkeypatch):
    responses, waiters, checks = 35, 50, []

    class Permits(queue.SimpleQueue):
        def get(self, timeout):
            try:
                return super().get(timeout=timeout)
            except queue.Empty:
                if len(scripted.requests) <= responses:
                    checks.append(timeout)
                raise

    def one_permit(count):
        permits = Permits()
        permits.put(None)
        return permits

    monkeypatch.setattr("ratequeue._runtime.threads.ThreadRunner.requests_max", 1)
    monkeypatch.setattr("ratequeue._runtime.threads._permits", one_permit)
    url = scripted.node({"read": ["after 100: 200 held"] * responses + ["hang"], "healthz": ["hang"]})
    with ratequeue.Client(url, retry_timeout=2) as client, ThreadPoolExecutor(waiters) as pool:
        results = [pool.submit(client.stats, "r") for _ in range(waiters)]
    assert sum(isinstance(result.exception(), ratequeue.Unavailable) for result in results) == waiters - responses
    assert len(checks) < 10
    assert len(scripted.requests) < waiters, "they did not each wait for their own timeout"


@pytest.mark.simulated
def test_few_threads_have_a_request_in_flight(ratequeue_node, make, client, monkeypatch):
    monkeypatch.setattr(polls, "SLOTS", PollSlots(lambda: 1024))
    monkeypatch.setattr(descriptors, "_limit", lambda: 65_536)
    name, waiters = make(slots=1, queue=QUEUE), 200
    together, exchange = threading.Barrier(waiters), ThreadRunner._exchange
    in_flight, counts = set(), []

    def count_acquires(runner, send):
        if send.call is not None and not send.request.hold:
            in_flight.add(threading.get_ident())
            counts.append(len(in_flight))
            # Like a slow node, so that the requests overlap.
            time.sleep(0.1)
        try:
            return exchange(runner, send)
        finally:
            in_flight.discard(threading.get_ident())

    def work(other):
        together.wait()
        with other.acquire(name):
            pass

    with ratequeue.Client(ratequeue_node.url) as other, ThreadPoolExecutor(waiters) as pool:
        with client.acquire(name), monkeypatch.context() as counting:
            counting.setattr(ThreadRunner, "_exchange", count_acquires)
            results = [pool.submit(work, other) for _ in range(waiters)]
            eventually("all are queued", lambda: polls.SLOTS.active + polls.SLOTS.parked == waiters)
            eventually("64 have a long poll", lambda: polls.SLOTS.active == 64)
            assert 1 < max(counts) <= 64
        assert [result.result() for result in results] == [None] * waiters


@pytest.mark.simulated
def test_a_blocked_event_loop_is_not_an_outage(ratequeue_node, make, client):
    name = make(slots=1)

    async def run(url):
        async with AsyncClient(url, on_unavailable="allow", retry_timeout=1) as other:
            # One acquire in each stage: not yet sent, connecting, and waiting for its response.
            tasks = []
            for _ in range(10):
                tasks.append(asyncio.create_task(other.acquire(name, timeout=0.5).open()))
                await asyncio.sleep(0)
            time.sleep(1.5)  # noqa: ASYNC251
            return await asyncio.gather(*tasks, return_exceptions=True)

    with client.acquire(name), Relay(ratequeue_node.url, delay=0.08) as relay:
        assert {type(result) for result in asyncio.run(run(relay.url))} == {ratequeue.WaitTimeout}


@pytest.mark.simulated
@pytest.mark.usefixtures("few_slots")
@pytest.mark.parametrize("has_batches", [True, False])
def test_parked_threads_share_their_polls(ratequeue_node, scripted, make, client, has_batches):
    name, count, gate = make(slots=1, queue=QUEUE), 24, scripted.gateway(ratequeue_node.url)
    with ratequeue.Client(gate.url) as other, ThreadPoolExecutor(count) as threads:
        if not has_batches:
            gate.intercept = lambda request: "404 not-found" if request.kind == "acquire:batch" else None

        def work():
            with other.acquire(name, timeout=60) as lease:
                return lease.fencing_token

        def short_polls():
            return sum(body["hold_ms"] == 0 for body in scripted.bodies("acquire"))

        with client.acquire(name):
            done = [threads.submit(work) for _ in range(count)]
            if has_batches:
                sizes = lambda: [len(body["items"]) for body in scripted.bodies("acquire:batch")]  # noqa: E731
                eventually("all parked waiters are polled", lambda: sizes().count(count - 3) >= 3, 30)
                assert short_polls() == count
            else:
                eventually("they poll for themselves", lambda: short_polls() > 3 * count, 30)
                assert len(scripted.bodies("acquire:batch")) <= 3, "only groups that formed before the first rejection"
        assert len({each.result() for each in done}) == count


@pytest.mark.simulated
@pytest.mark.usefixtures("few_slots")
def test_a_group_survives_its_pollers_and_reports_every_ending(ratequeue_node, make):
    name = make(slots=1, queue=QUEUE)

    async def run():
        async with AsyncClient(ratequeue_node.url) as client, client.acquire(name):

            async def wait(timeout):
                async with client.acquire(name, timeout=timeout):
                    pass

            async def enqueue(timeout=None):
                tasks = [asyncio.create_task(wait(timeout)) for _ in range(5)]
                await asyncio.sleep(0.3)
                return tasks

            head, cancelled, timed_out, last = await enqueue(), await enqueue(), await enqueue(1), await enqueue()
            for task in cancelled:
                task.cancel()
            results = await asyncio.gather(*timed_out, return_exceptions=True)
            assert {type(result) for result in results} == {ratequeue.WaitTimeout}

            # The head of the queue keeps every slot, so only the group's poll can notice this.
            ids = [lease["id"] async for lease in client.leases(name, "waiting")]
            await client._send(wire.release(ids[-1], {}))
            (ended,), _ = await asyncio.wait(last, timeout=20, return_when=asyncio.FIRST_COMPLETED)
            assert isinstance(ended.exception(), ratequeue.LeaseLost)
            for task in head + last:
                task.cancel()
            await asyncio.gather(*head, *last, *cancelled, return_exceptions=True)
            assert (await client.stats(name))["queue_depth"] == 0

    asyncio.run(run())
    assert (polls.SLOTS.active, polls.SLOTS.parked) == (0, 0)


def test_a_backlog_leaves_slots_for_other_queues():
    slots = PollSlots(lambda: 100)
    crowd, others = [Waiter("crowd") for _ in range(1000)], [Waiter("other") for _ in range(50)]
    assert sum(slots.claim(waiter, rank) for rank, waiter in enumerate(crowd)) == 75
    assert sum(slots.claim(waiter, rank) for rank, waiter in enumerate(others)) == 13
    for rank, waiter in enumerate(crowd[:75]):
        slots.claim(waiter, rank)
    assert {sum(waiter.has_slot for waiter in queue) for queue in (crowd, others)} == {37, 38}
    assert slots.claim(Waiter("third"), 0)


def test_queues_that_do_not_move_leave_slots_for_one_that_does():
    times = [0.0]
    slots = PollSlots(lambda: 16, lambda: times[-1])
    stalled = [Waiter(tenant) for tenant in range(50)]
    assert sum(slots.claim(waiter, 0) for waiter in stalled) == 16
    times.append(5.0)
    for waiter in stalled:
        slots.claim(waiter, 0)
    assert sum(waiter.has_slot for waiter in stalled) == 14

    first, second = Waiter("quick"), Waiter("quick")
    assert [slots.claim(first, 1), slots.claim(second, 2)] == [True, False]
    slots.leave(first)
    assert second.has_slot


@pytest.mark.simulated
def test_a_burst_after_lone_requests_is_still_batched(ratequeue_node, scripted, make):
    name = make(slots=100)

    async def run(url):
        async with AsyncClient(url) as client:

            async def work():
                async with client.acquire(name):
                    pass

            for _ in range(batch.LONE_MIN):
                await work()
            await asyncio.gather(*(work() for _ in range(50)))

    asyncio.run(run(scripted.gateway(ratequeue_node.url).url))
    assert [len(body["items"]) for body in scripted.bodies("acquire:batch")] == [49]


def failing_among_others(failures, choice="allow"):
    """Plays a node at which an acquire times out, while other acquires of its resource are granted."""

    def play(send):
        if send.request.headers["idempotency-key"] == "other" or len(played.sent) > 2 * failures:
            return answer(send, HELD)
        other = wire.acquire_request("r", 1, None, 5, None, "other", None)
        # The other acquire is granted at the end of this attempt.
        played.now += send.timeout
        played.run(acquiring.acquire(played.core, other, Attempt(), None))
        played.now -= send.timeout
        return NoResponse(send.url, "timed out", unsent=False, timed_out=True)

    played = Played(play, choice)
    return played


@pytest.mark.parametrize("choice", ["allow", "deny"])
def test_there_is_no_outage_while_other_acquires_succeed(choice):
    played = failing_among_others(7, choice)
    assert not played.open().degraded
    assert played.now > 1005


@pytest.mark.parametrize(
    ("timeout", "error", "by"), [(None, "WaitTimeout", 35), (4, "WaitTimeout", 10), (0, "Rejected", 4)]
)
def test_an_acquire_that_never_gets_through_fails_in_time(timeout, error, by):
    played = failing_among_others(1000)
    with pytest.raises(getattr(ratequeue, error), match="did not decide the acquire in time"):
        played.open(timeout=timeout)
    assert played.now < 1000 + by
    assert len(played.background) == 1, "it may have been granted, so it is abandoned"


def test_an_earlier_success_does_not_delay_the_fallback():
    replies = iter([lambda send: answer(send, HELD)])
    played = Played(lambda send: next(replies, lambda send: NoResponse(send.url, "", False, True))(send), "allow")
    assert [played.open().degraded, played.open().degraded] == [False, True]
    assert played.now < 1003.1


@pytest.mark.parametrize("reading", range(12))
def test_a_thread_that_stalls_before_it_sends_keeps_its_timeout(reading):
    """Another thread may hold the interpreter lock for seconds, between any two readings of the clock."""

    def play(send):
        return answer(send, HELD) if send.timeout > 0.08 else NoResponse(send.url, "timed out", False, True)

    played, readings = Played(play, "allow"), itertools.count()

    def clock():
        played.now += 4 * (next(readings) == reading)
        return played.now

    played.core.clock = clock
    assert not played.open().degraded


@pytest.mark.parametrize(
    ("silence", "key", "timeout", "positions"),
    [(20, None, None, 4), (20, None, 30, 2), (1, None, None, 1), (20, "own", None, 1)],
)
def test_a_waiter_that_is_dropped_for_its_silence_queues_again(silence, key, timeout, positions):
    waits = {}

    def play(send):
        sent_key = send.request.headers["idempotency-key"]
        if sent_key not in waits:
            waits[sent_key] = json.loads(send.request.body)["wait_ms"]
            return answer(send, WAITING)
        played.now += silence
        return answer(send, {**WAITING, "state": "cancelled"})

    played = Played(play)
    with pytest.raises(ratequeue.LeaseLost):
        played.run(
            acquiring.acquire(played.core, wire.acquire_request("r", 1, timeout, 5, None, key, None), Attempt(), None)
        )
    assert len(waits) == positions
    if timeout:
        assert list(waits.values()) == [30_000, pytest.approx(10_000, abs=10)]
    else:
        assert set(waits.values()) == {wire.DURATION_MS_MAX}


@pytest.mark.simulated
def test_a_busy_executor_is_not_an_outage(ratequeue_node, make):
    name, is_done = make(), threading.Event()

    async def run():
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        busy = loop.run_in_executor(None, is_done.wait)
        try:
            url = ratequeue_node.url.replace("127.0.0.1", "localhost")
            async with AsyncClient(url, on_unavailable="allow") as client, client.acquire(name) as lease:
                assert not lease.degraded
        finally:
            is_done.set()
            await busy

    asyncio.run(run())
