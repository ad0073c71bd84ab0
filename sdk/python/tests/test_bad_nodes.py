"""A client's memory of a silent node, and of a cluster in which no node responds."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable
from unittest import mock

import pytest
from cluster import Cluster, nowhere
from gateway import gateway
from virtual_clock import bound
from waiting import eventually

import ratequeue
from ratequeue._core import nodes, probes
from ratequeue._core.effects import Send
from ratequeue.aio import AsyncClient
from ratequeue.testing import Node

RATE: ratequeue.ResourceSettings = {"limits": {"rate": {"kind": "rate", "quota": 100_000, "window_ms": 60_000}}}
STALL = 0.45
"""``try_acquire`` waits half a second for its first node."""


def is_degraded(client: ratequeue.Client | AsyncClient, name: str) -> bool:
    async def in_new_loop(client: AsyncClient) -> bool:
        async with client.try_acquire(name) as lease:
            return lease.degraded

    if isinstance(client, AsyncClient):
        return asyncio.run(in_new_loop(client))
    with client.try_acquire(name) as lease:
        return lease.degraded


def stalls(work: Callable[..., object], *args: Any) -> bool:
    began = time.monotonic()
    work(*args)
    return time.monotonic() - began > STALL


@contextlib.contextmanager
def accepting_no_connections(pid: int) -> Iterator[None]:
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    yield
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)


@pytest.mark.simulated
@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux")
def test_a_silent_leader_is_avoided_until_it_recovers(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "SUSPECT_FOR", 0.2)
    with ratequeue.Client(cluster.url) as admin:
        admin.resources.put("r", RATE)
    for url in cluster.urls.values():
        # Opens the connections on which the followers forward requests.
        with ratequeue.Client(url) as direct, direct.acquire("r"):
            pass
    leader = cluster.await_leader("r")
    urls = [cluster.urls[leader], *cluster.urls.values()]
    blocking, asynchronous = ratequeue.Client(urls, retry_timeout=2), AsyncClient(urls, retry_timeout=2)

    async def acquire() -> None:
        async with asynchronous.acquire("r"):
            pass

    def use_the_leader() -> list[bool]:
        blocking.acquire("r").open().release()
        asyncio.run(acquire())
        return [client._core.nodes.first("resource r") == urls[0] for client in (blocking, asynchronous)]

    spy = mock.patch.object(nodes.Nodes, "unresponsive", autospec=True, side_effect=nodes.Nodes.unresponsive)
    with blocking, spy as timeouts:
        with accepting_no_connections(cluster.processes[leader].pid):
            for _ in range(8):
                assert not any(use_the_leader())
                time.sleep(0.2)
        assert [call.args[1] for call in timeouts.call_args_list].count(urls[0]) == 2, "one stall for each client"
        eventually("both clients return", lambda: all(use_the_leader()), bound(5))


def test_a_suspect_node_is_the_last_resort() -> None:
    known = nodes.Nodes(["a", "b", "c"])
    known.unresponsive("b", 10)
    known.responded("b", sent=9, now=11)
    known.move_on("r", "a", untried={"b", "c"})
    assert known.first("r") == "c"
    known.move_on("r", "c", untried={"b"})
    assert known.first("r") == "b"


@pytest.mark.simulated
def test_a_hung_cluster_is_an_outage_of_all_names_until_a_node_responds(own_node: Node) -> None:
    with ratequeue.Client(own_node.url, on_unavailable="allow") as client:
        client.resources.put("r", RATE)
        own_node.suspend()
        # The second acquire starts before the health check has timed out.
        assert sum(stalls(is_degraded, client, f"user:{n}") for n in range(6)) <= 2
        assert not stalls(client.limits, "r")
        own_node.resume()
        eventually("the limit applies again", lambda: not is_degraded(client, "r"), bound(4))


@pytest.mark.simulated
def test_a_stopped_cluster_costs_one_wait_and_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    client = AsyncClient([nowhere(0), nowhere(1)], on_unavailable="allow")
    assert [stalls(is_degraded, client, f"user:{n}") for n in range(3)] == [True, False, False]
    assert len(caplog.messages) == 1


@pytest.mark.simulated
def test_a_gateway_without_nodes_is_an_outage_also_after_a_fork() -> None:
    with gateway(nowhere(0)) as empty, ratequeue.Client(empty.url, on_unavailable="allow", retry_timeout=1) as client:
        empty.intercept = lambda seen: (502, b"")
        assert [stalls(is_degraded, client, name) for name in "ab"] == [True, False]
        if (child := os.fork()) == 0:
            try:
                os._exit([stalls(is_degraded, client, name) for name in "cd"] != [True, False])
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0


@pytest.mark.simulated
def test_closing_does_not_wait_for_a_probe(own_node: Node) -> None:
    own_node.suspend()
    client = ratequeue.Client(own_node.url)
    client._runners.current().run(probes.check_all(client._core.nodes, client._core.clock))
    assert not stalls(client.close)


@pytest.mark.simulated
@pytest.mark.parametrize("kind", [ratequeue.Client, AsyncClient])
def test_probes_allow_for_slow_connections(own_node: Node, kind: type[ratequeue.Client | AsyncClient]) -> None:
    with ratequeue.Client(own_node.url) as admin:
        admin.resources.put("r", RATE)
    client, connect = kind(own_node.url), socket.socket.connect

    def connect_slowly(sock: socket.socket, address: Any) -> None:
        time.sleep(0.3)
        connect(sock, address)

    with mock.patch.object(socket.socket, "connect", connect_slowly):
        assert not is_degraded(client, "r")
    if isinstance(client, ratequeue.Client):
        client.close()

    known, url, now = client._core.nodes, own_node.url, client._core.clock() + 1
    running = [check(known, url, lambda: now) for check in (probes._check_reachable, probes._check_ready)]
    for send in map(next, [*running, probes.fail_back(known, lambda: now)]):
        assert isinstance(send, Send)
        assert send.timeout >= 1.3
    # A second check fails only once the first is overdue.
    list(probes._check_reachable(known, url, lambda: now + 1.2))
    assert known.all_unreachable_at() < now
    list(probes._check_reachable(known, url, lambda: now + 10))
    assert known.all_unreachable_at() > now


@pytest.mark.simulated
def test_a_lost_region_does_not_open_local_limits(tmp_path: Path) -> None:
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        with ratequeue.Client(cluster.url, on_unavailable="allow") as client:
            for name in ("eu", "us"):
                client.resources.put(name, {**RATE, "placement": name})
                client.acquire(name).open().release()
            cluster.suspend(2)
            for name in ("us", "eu", "us"):
                with client.acquire(name, retry_timeout=2.5) as lease:
                    assert lease.degraded == (name == "us")
            cluster.resume(2)
