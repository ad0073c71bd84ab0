"""The blocking client with threads, forks, decorators and the options that only Python has, against a real node."""

from __future__ import annotations

import multiprocessing
import os
import threading
import time
from collections.abc import Iterator
from typing import Any, Callable

import pytest
from cluster import nowhere

import ratequeue
from ratequeue.testing import Node

Make = Callable[..., str]


def test_a_closed_client_keeps_no_connections(ratequeue_node: Node, make: Make) -> None:
    client = ratequeue.Client(ratequeue_node.url)
    client.close()
    with client.acquire(make()):
        assert not client._runners.current()._connections._idle
    client.close()


@pytest.mark.simulated
def test_an_acquire_is_for_one_block(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=5)
    asked = client.acquire(name)
    refused: list[ratequeue.ConfigurationError] = []

    def work() -> None:
        try:
            with asked:
                time.sleep(0.2)
        except ratequeue.ConfigurationError as error:
            refused.append(error)

    threads = [threading.Thread(target=work) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert len(refused) == 4
    assert "each block" in str(refused[0])
    assert client.stats(name)["held"] == 0


def test_many_threads_share_a_client(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=4)
    at_once: list[int] = []
    most: list[int] = []

    def work() -> None:
        with client.acquire(name, timeout=30):
            at_once.append(1)
            most.append(len(at_once))
            time.sleep(0.005)
            at_once.pop()

    threads = [threading.Thread(target=work) for _ in range(60)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert len(most) == 60
    assert max(most) <= 4


def test_closing_ends_the_background_thread(ratequeue_node: Node, make: Make) -> None:
    with ratequeue.Client(ratequeue_node.url) as client, client.acquire(make()):
        thread = client._runners.current()._timers._thread
        assert thread is not None
        assert thread.is_alive()
    assert not thread.is_alive()


def _in_child(client: ratequeue.Client, name: str, said: Any) -> None:
    with client.acquire(name, timeout=10) as lease:
        said.put((os.getpid(), lease.fencing_token))


def test_a_fork_has_connections_of_its_own_and_no_leases(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=2)
    fork = multiprocessing.get_context("fork")
    said = fork.Queue()
    with client.acquire(name) as lease:
        child = fork.Process(target=_in_child, args=(client, name, said))
        child.start()
        pid, token = said.get(timeout=15)
        child.join(10)
        assert child.exitcode == 0
        assert pid != os.getpid()
        assert token > lease.fencing_token
        copy = os.fork()
        if copy == 0:
            # Leaving the block in the child must not release the parent's lease.
            lease.release()
            os._exit(0)
        assert os.waitpid(copy, 0)[1] == 0
        assert client.stats(name)["held"] == 1
        lease.check()


def test_limited(client: ratequeue.Client, make: Make) -> None:
    name = make(limits={"tpm": {"kind": "rate", "quota": 10_000, "window_ms": 60_000}})

    @client.limited(name, load=lambda text, times=1: len(text) * times)
    def work(text: str, times: int = 1) -> str:
        ratequeue.current_lease().report(7)
        return text * times

    assert work("abc", times=3) == "abcabcabc"
    assert client.stats(name)["limits"]["tpm"]["used"] == 7
    with pytest.raises(ratequeue.ConfigurationError, match="no current lease"):
        ratequeue.current_lease()

    async def coroutine() -> None: ...

    with pytest.raises(ratequeue.ConfigurationError, match=r"ratequeue\.aio"):
        client.limited(name)(coroutine)

    def generator() -> Iterator[int]:
        yield 1

    with pytest.raises(ratequeue.ConfigurationError, match="acquire in it"):
        client.limited(name)(generator)


@pytest.mark.simulated
def test_the_shared_client_reads_the_environment(
    ratequeue_node: Node, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RATEQUEUE_URL", f"http://127.0.0.1:9,{ratequeue_node.url}")
    name = make(slots=1)
    with ratequeue.acquire(name) as lease:
        assert not lease.lost.is_set()
        with ratequeue.try_acquire(name) as other:
            assert other is None


@pytest.mark.simulated
def test_a_proxy_is_used_when_it_is_given(ratequeue_node: Node, make: Make) -> None:
    name = make()
    with (
        ratequeue.Client(ratequeue_node.url, retry_timeout=1, proxy=nowhere(0)) as client,
        pytest.raises(ratequeue.Unavailable),
        client.acquire(name),
    ):
        pass


@pytest.mark.simulated
def test_spans(ratequeue_node: Node, make: Make) -> None:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    spans = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    name = make(slots=1)
    with (
        ratequeue.Client(ratequeue_node.url, tracer=provider.get_tracer("test")) as client,
        client.acquire(name) as lease,
    ):
        (span,) = spans.get_finished_spans()
        assert span.name == "ratequeue.acquire"
        assert dict(span.attributes or {})["ratequeue.lease_id"] == lease.id
        with client.try_acquire(name) as other:
            assert other is None
        with pytest.raises(ratequeue.NotFound), client.acquire("no-such"):
            pass
        _, refused, failed = spans.get_finished_spans()
        assert dict(refused.attributes or {})["ratequeue.refused"] == "limit-exceeded"
        assert [span.status.is_ok for span in (refused, failed)] == [True, False]
        assert not refused.events
    provider.shutdown()


@pytest.mark.simulated
def test_the_local_fallback_starts_no_thread_for_each_lease(
    ratequeue_node: Node, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = make()
    started: list[str] = []
    start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda thread: (started.append(thread.name), start(thread)))
    with ratequeue.Client(ratequeue_node.url, on_unavailable=ratequeue.local(0.5)) as client:
        for _ in range(50):
            client.acquire(name).open().release()
        assert len(started) <= 2


def test_a_report_is_checked_before_its_first_row_and_fails_as_unavailable(client: ratequeue.Client) -> None:
    with pytest.raises(ratequeue.ConfigurationError, match="allow_partial"):
        client.daily_usage(allow_partial="false")  # type: ignore[arg-type]
    assert issubclass(ratequeue.IncompleteReport, ratequeue.Unavailable)
