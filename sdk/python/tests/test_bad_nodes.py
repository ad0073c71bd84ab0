"""The order of suspect nodes, the probes of their health, and an outage across a fork."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from typing import Any, Callable
from unittest import mock

import pytest
from driver.scripted import Scripted, always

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


def test_a_suspect_node_is_the_last_resort() -> None:
    known = nodes.Nodes(["a", "b", "c"])
    known.unresponsive("b", 10)
    known.responded("b", sent=9, now=11)
    known.move_on("r", "a", untried={"b", "c"})
    assert known.first("r") == "c"
    known.move_on("r", "c", untried={"b"})
    assert known.first("r") == "b"


@pytest.mark.simulated
def test_a_gateway_without_nodes_is_an_outage_also_after_a_fork(scripted: Scripted) -> None:
    with ratequeue.Client(scripted.node(always("502 empty")), on_unavailable="allow", retry_timeout=1) as client:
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
