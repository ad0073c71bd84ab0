"""A lease with and without a block, after its end, dropped, and as the current one; for threads and asyncio, on a real node."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import logging
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable

import pytest
from waiting import eventually

import ratequeue
import ratequeue.aio as rq
from ratequeue.testing import Node

Make = Callable[..., str]
TTL = 60
"""A time to live that no test waits for: what is free earlier was released."""
TPM = {"tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000}}


def is_free(client: ratequeue.Client, name: str) -> Callable[[], bool]:
    return lambda: client.stats(name)["held"] == 0


def says_that_it_was_released(lease: Any) -> None:
    for use in (lease.check, lambda: lease.fencing_token, lambda: lease.report(1), lambda: lease.report_from({})):
        with pytest.raises(ratequeue.LeaseLost, match="was released") as lost:
            use()
        assert lost.value.state == "released"
    assert lease.released
    assert lease.expires_in == 0
    assert repr(lease).endswith("released>")
    assert not lease.lost.is_set()


@pytest.mark.simulated
def test_a_lease_without_a_block(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    lease = client.acquire(name, ttl=3).open()
    assert client.stats(name)["held"] == 1
    time.sleep(4)
    lease.extend(30)
    assert 20 < lease.expires_in < 30
    lease.release()
    assert client.stats(name)["held"] == 0
    says_that_it_was_released(lease)
    with client.acquire(name):
        assert client.try_acquire(name).open() is None
    asked = client.acquire(name)
    with asked as lease:
        pass
    says_that_it_was_released(lease)
    with pytest.raises(ratequeue.ConfigurationError, match="each open"):
        asked.open()


@pytest.mark.simulated
def test_a_lease_without_a_block_with_asyncio(ratequeue_node: Node, make: Make) -> None:
    name = make(slots=1)

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as client:
            lease = await client.acquire(name, ttl=3).open()
            await asyncio.sleep(4)
            lease.check()
            assert await client.try_acquire(name).open() is None
            await lease.release()
            assert (await client.stats(name))["held"] == 0
            says_that_it_was_released(lease)

    asyncio.run(run())


def test_a_report_after_the_end_of_a_limited_function_is_refused(ratequeue_node: Node, make: Make) -> None:
    name = make()

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as client:
            over = asyncio.Event()

            async def late() -> None:
                lease = rq.current_lease()
                await over.wait()
                lease.report(3)

            @client.limited(name)
            async def work() -> asyncio.Task[None]:
                task = asyncio.create_task(late())
                await asyncio.sleep(0)
                return task

            task = await work()
            over.set()
            with pytest.raises(ratequeue.LeaseLost, match="was released"):
                await task

    asyncio.run(run())


def test_a_dropped_lease_is_released(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    takes: list[Callable[[], object]] = [
        lambda: client.acquire(name, ttl=TTL).__enter__(),
        lambda: client.acquire(name, ttl=TTL).open(),
    ]
    for take in takes:
        lease = take()
        assert client.stats(name)["held"] == 1
        with pytest.warns(ResourceWarning, match=f"of {name} was dropped"):
            del lease
        eventually("it is released", is_free(client, name))


@pytest.mark.simulated
def test_a_block_that_runs_keeps_its_lease(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    with client.acquire(name, ttl=2):
        for _ in range(3):
            gc.collect()
            time.sleep(1)
        assert client.stats(name)["held"] == 1


def test_a_heartbeat_keeps_nothing_alive(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    with pytest.warns(ResourceWarning):
        client.acquire(name, ttl=1).open()
    eventually("it is released", is_free(client, name))
    # The timers of a lease that was given up do not beat on.
    assert not client._runners.current().cleanups


def test_a_lease_that_is_dropped_in_the_middle_of_anything(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=8)
    runner = client._runners.current()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        # With the locks that the end of a lease takes held by this very thread.
        for _ in range(4):
            lease = client.acquire(name, ttl=TTL).open()
            with runner._lock, runner._timers._lock:
                del lease
                gc.collect()
    eventually("they are released", is_free(client, name))


def test_a_dropped_lease_is_released_with_asyncio(ratequeue_node: Node, client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as own:
            with pytest.warns(ResourceWarning, match="was dropped"):
                await own.acquire(name, ttl=TTL).__aenter__()
            await asyncio.to_thread(eventually, "it is released", is_free(client, name))

    asyncio.run(run())


def test_what_is_held_when_a_loop_ends_is_released(ratequeue_node: Node, client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    own = rq.AsyncClient(ratequeue_node.url)

    async def run() -> rq.Lease:
        return await own.acquire(name, ttl=TTL).open()

    lease = asyncio.run(run())
    assert client.stats(name)["held"] == 0
    assert lease.released


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_lease_that_is_dropped_after_its_loop_is_released(
    ratequeue_node: Node, client: ratequeue.Client, make: Make
) -> None:
    name = make(slots=1)
    own = rq.AsyncClient(ratequeue_node.url)
    # Closed without shutting down its asynchronous generators, unlike by asyncio.run.
    loop = asyncio.new_event_loop()
    lease = loop.run_until_complete(own.acquire(name, ttl=TTL).open())
    loop.close()
    assert client.stats(name)["held"] == 1
    del lease, loop
    eventually("it is released", is_free(client, name))


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_lease_that_is_dropped_after_its_client_is_released(
    ratequeue_node: Node, client: ratequeue.Client, make: Make
) -> None:
    name = make(slots=1)

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as own:
            lease = await own.acquire(name, ttl=TTL).open()
        # The loop ends at once.
        del lease

    asyncio.run(run())
    eventually("it is released", is_free(client, name))


@pytest.mark.simulated
def test_a_release_in_the_background_outlives_asyncio_run(own_node: Node) -> None:

    async def run() -> None:
        async with rq.AsyncClient(own_node.url).acquire("r", ttl=TTL):
            own_node.suspend()
        # Leaving took 3 s; the rest is done in the background, and the loop ends now.
        own_node.resume()

    with ratequeue.Client(own_node.url) as client:
        client.resources.put("r", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})
        asyncio.run(run())
        assert client.stats("r")["held"] == 0


@pytest.mark.simulated
def test_a_release_in_the_background_outlives_the_client(own_node: Node) -> None:
    with ratequeue.Client(own_node.url) as client:
        client.resources.put("r", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})
        with ratequeue.Client(own_node.url) as own:
            with own.acquire("r", ttl=TTL):
                own_node.suspend()
            own_node.resume()
        assert not own._runners.current()._threads
        assert client.stats("r")["held"] == 0


@pytest.mark.simulated
def test_the_current_lease(client: ratequeue.Client, make: Make) -> None:
    outer, inner = make(), make()
    with client.acquire(outer) as first:
        assert ratequeue.current_lease() is first
        with client.acquire(inner) as second:
            assert ratequeue.current_lease() is second
        assert ratequeue.current_lease() is first
        with client.try_acquire(outer) as none:
            assert none is None
            assert ratequeue.current_lease() is first
        with ThreadPoolExecutor(1) as threads:
            with pytest.raises(ratequeue.ConfigurationError, match="copy_context"):
                threads.submit(ratequeue.current_lease).result()
            copied = contextvars.copy_context()
            assert threads.submit(copied.run, ratequeue.current_lease).result() is first
    with pytest.raises(ratequeue.ConfigurationError, match="no current lease"):
        ratequeue.current_lease()


def test_the_current_lease_of_each_task(ratequeue_node: Node, make: Make) -> None:
    names = [make() for _ in range(3)]

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as client:

            async def one(name: str) -> None:
                async with client.acquire(name) as lease:
                    await asyncio.sleep(0.05)
                    assert rq.current_lease() is lease
                    assert await asyncio.to_thread(rq.current_lease) is lease

            await asyncio.gather(*map(one, names))

    asyncio.run(run())


@pytest.mark.simulated
def test_a_wait_that_is_over_is_a_timeout_for_everybody(client: ratequeue.Client, make: Make) -> None:
    name = make()
    with client.acquire(name), pytest.raises(TimeoutError) as late, client.acquire(name, timeout=0.1):
        pass
    assert isinstance(late.value, ratequeue.WaitTimeout)
    assert "longer timeout" in str(late.value)


@pytest.mark.simulated
def test_nothing_is_logged_by_default(client: ratequeue.Client, make: Make, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    with client.acquire(make(), ttl=1):
        time.sleep(1.5)
    assert caplog.records == []


def test_trio_is_told_what_to_do() -> None:
    trio = pytest.importorskip("trio")

    async def work() -> None:
        async with rq.AsyncClient().acquire("r"):
            pass

    with pytest.raises(ratequeue.ConfigurationError, match=r"trio\.to_thread\.run_sync"):
        trio.run(work)
    with pytest.raises(ratequeue.ConfigurationError, match="asyncio loop"):
        work().send(None)


def test_release_soon_needs_no_block(ratequeue_node: Node, client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    lease = client.acquire(name, ttl=TTL).open()
    lease.release_soon()
    assert lease.released
    del lease
    eventually("it is released", is_free(client, name))

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as own:
            (await own.acquire(name, ttl=TTL).open()).release_soon()

    asyncio.run(run())
    eventually("it is released", is_free(client, name))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"outcome": "slow"}, "outcome is 'slow'"),
        ({"retry_after": 1}, "requires outcome='throttled'"),
        ({"outcome": "throttled", "retry_after": float("nan")}, "retry_after is nan"),
        ({"observed": {"tpm": -1}}, r"observed\['tpm'\] is -1"),
        ({"observed": [1]}, "observed: expected a dict"),
        ({"used": 1.5}, "used is 1.5"),
    ],
)
def test_invalid_feedback_is_named(client: ratequeue.Client, make: Make, arguments: Any, message: str) -> None:
    with client.acquire(make()) as lease, pytest.raises(ratequeue.ConfigurationError, match=message):
        lease.feedback(**arguments)


@pytest.mark.parametrize("defer", [False, True])
def test_feedback_just_before_the_release_is_not_lost(
    ratequeue_node: Node, client: ratequeue.Client, make: Make, defer: bool
) -> None:
    names = [make(limits=TPM) for _ in range(3)]
    report: dict[str, Any] = {"outcome": "throttled", "retry_after": 30, "used": 40, "defer": defer}
    with client.acquire(names[0], 100) as lease:
        lease.feedback(**report)

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as own:
            async with own.acquire(names[1], 100) as lease:
                lease.feedback(**report)
            async with own.acquire(names[2], 100) as lease:
                await asyncio.to_thread(lease.feedback, **report)

    asyncio.run(run())
    for name in names:
        eventually("the resource is paused", lambda name=name: "paused" in client.stats(name))
        assert client.stats(name)["limits"]["tpm"]["used"] == (40 if defer else 100), "a running total never refunds"


def test_report_from_reads_the_usage_in_the_unit_of_the_load(client: ratequeue.Client, make: Make) -> None:
    name = make(limits=TPM)
    with client.acquire(name, 2000) as lease:
        assert lease.report_from({"usage": {"input_tokens": 100, "output_tokens": 200}}) == 300
    assert client.stats(name)["limits"]["tpm"]["used"] == 300

    name = make(limits={cost: {**TPM["tpm"], "cost": cost} for cost in ("input_tokens", "output_tokens")})
    with client.acquire(name, {"input_tokens": 100, "output_tokens": 900}) as lease:
        lease.report_from({"usage": {"prompt_tokens": 90, "completion_tokens": 10, "total_tokens": 100}})
    used = {limit: stats["used"] for limit, stats in client.stats(name)["limits"].items()}
    assert used == {"input_tokens": 90, "output_tokens": 10}


def test_chunks_without_usage_warn_only_if_the_stream_has_none(
    client: ratequeue.Client, make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    name = make(limits=TPM)
    text = {"choices": [{"delta": {"content": "a"}}]}
    with client.acquire(name, 100) as lease:
        reported = [
            lease.report_from(chunk) for chunk in (text, {"usage": {"prompt_tokens": 7, "completion_tokens": 2}}, text)
        ]
    assert (reported, caplog.messages) == ([None, 9, None], [])
    for _ in range(2):
        with client.acquire(name, 100) as lease:
            assert [lease.report_from(text) for _ in range(3)] == [None] * 3
    assert ["found no usage" in message for message in caplog.messages] == [True]
    assert client.stats(name)["limits"]["tpm"]["used"] == 209


@pytest.mark.simulated
def test_the_retry_timeout_of_a_call_overrides_that_of_its_client() -> None:
    nowhere = "http://127.0.0.1:1"
    with (
        ratequeue.Client(nowhere, retry_timeout=600) as patient,
        ratequeue.Client(nowhere, retry_timeout=0.1) as client,
    ):
        for fail in (
            client.acquire("r").open,
            patient.acquire("r", retry_timeout=0.1).open,
            patient.try_acquire("r", retry_timeout=0.1).open,
            patient.limited("r", retry_timeout=0.1)(print),
            ratequeue.acquire("r", base_url=nowhere, retry_timeout=0.1).open,
            lambda: asyncio.run(rq.acquire("r", base_url=nowhere, retry_timeout=0.1).open()),
        ):
            with pytest.raises(ratequeue.Unavailable, match=rf"^Cannot connect to {nowhere}: Connection refused"):
                fail()
    with pytest.raises(ratequeue.ConfigurationError, match="retry_timeout"):
        ratequeue.limited("r", retry_timeout=0)
