"""Pause, resume, feedback, warnings and cached limits, against a real node."""

from __future__ import annotations

import asyncio
import threading
from typing import Any, Callable

import pytest
from gateway import gateway
from nodes import AuthNode
from waiting import eventually

import ratequeue
import ratequeue.aio as rq
from ratequeue.testing import Node

Make = Callable[..., str]
TPM: dict[str, Any] = {"tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000}}


def used(client: ratequeue.Client, name: str) -> int:
    return int(client.stats(name)["limits"]["tpm"]["used"])


@pytest.mark.simulated
def test_pause_and_resume(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=2)
    paused = client.resources.pause(name, 120, reason="maintenance")["paused"]
    assert (paused["reason"], paused["cause"]) == ("maintenance", "manual")
    with pytest.raises(ratequeue.Paused) as rejected:
        client.acquire(name, timeout=0).open()
    assert rejected.value.code == "paused"
    assert 60 < (rejected.value.retry_after or 0) <= 120
    with client.try_acquire(name) as lease:
        assert lease is None

    with client.acquire(name, timeout=30, on_wait=lambda *_: client.resources.resume(name)):
        assert "paused" not in client.resources.get(name)


def test_pause_and_resume_with_asyncio(ratequeue_node: Node, make: Make) -> None:
    name = make()

    async def run() -> None:
        async with rq.AsyncClient(ratequeue_node.url) as client:
            assert "remaining_ms" not in (await client.resources.pause(name))["paused"]
            results = await asyncio.gather(
                *(client.acquire(name, timeout=0).open() for _ in "ab"), return_exceptions=True
            )
            assert [type(result) for result in results] == [rq.Paused] * 2
            assert "paused" not in await client.resources.resume(name)

    asyncio.run(run())


def test_feedback_is_sent_at_once_and_keeps_the_deadline(
    ratequeue_node: Node, client: ratequeue.Client, make: Make
) -> None:
    name = make(limits=TPM)
    with gateway(ratequeue_node.url) as proxy, ratequeue.Client(proxy.url) as own:
        with own.acquire(name, 100, ttl=600) as lease:
            lease.feedback(used=700)
            eventually("the excess is debited", lambda: used(client, name) == 700)
            lease.feedback(observed={"tpm": 1000})
            eventually("the observed limit applies", lambda: used(client, name) == 9000)
            lease.throttled(30)
            eventually("the resource is paused", lambda: "paused" in client.stats(name))
            (held,) = client.leases(name)
            assert held["expires_in_ms"] > 300_000, "the default TTL was not applied"
        assert all("ttl_ms" not in body for body in proxy.bodies("extend"))
    paused = client.resources.get(name)["paused"]
    assert paused["cause"] == "throttled"
    assert 10_000 < paused["remaining_ms"] <= 30_000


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
        assert used(client, name) == (40 if defer else 100), "a running total never refunds"


def test_an_unknown_observed_limit_does_not_lose_the_rest(client: ratequeue.Client, make: Make) -> None:
    name = make(limits=TPM)
    with client.acquire(name, 100) as lease:
        lease.feedback(outcome="throttled", retry_after=30, observed={"removed": 5}, used=40, defer=True)
    stats = client.stats(name)
    assert (stats["held"], stats["limits"]["tpm"]["used"], stats["paused"]["cause"]) == (0, 40, "throttled")


@pytest.mark.simulated
def test_an_expired_lease_still_reports_usage_and_feedback(client: ratequeue.Client, make: Make) -> None:
    name = make(limits=TPM)
    with client.acquire(name, 100, ttl=1) as lease:
        lease._renewer.stop()
        eventually("the lease expires", lambda: client.stats(name)["held"] == 0)
        with pytest.raises(ratequeue.LeaseLost):
            lease.report(900)
        lease.throttled(30)
    assert used(client, name) == 900
    assert "paused" in client.stats(name)


def test_each_server_warning_is_logged_once(
    client: ratequeue.Client, make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    name = make(limits={"itpm": {**TPM["tpm"], "cost": "input"}})
    for _ in range(3):
        with client.acquire(name, {"input": 5}) as lease:
            lease.report(used={"inptu": 5})
    (message,) = caplog.messages
    assert name in message
    assert "input" in message

    caplog.clear()
    for _ in range(2):
        client.resources.put(name, {"limits": {"rpm": TPM["tpm"]}})
    assert ["rpm" in message for message in caplog.messages] == [True]


@pytest.mark.simulated
def test_the_local_fallback_works_with_an_acquire_only_key(
    auth_node: AuthNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ratequeue.Client(auth_node.url, api_key=auth_node.admin_key) as admin:
        admin.resources.put("fallback", {"limits": TPM})
    key = auth_node.worker_key("fallback")["key"]
    started: list[str] = []
    start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda thread: (started.append(thread.name), start(thread)))

    with ratequeue.Client(auth_node.url, api_key=key, on_unavailable=ratequeue.local(0.5)) as client:
        for _ in range(50):
            client.acquire("fallback").open().release()
        assert len(started) <= 2
        eventually("the limits are cached", lambda: client.limits("fallback") is not None)
        auth_node.process.suspend()
        try:
            with client.acquire("fallback", 5000, retry_timeout=0.3) as lease, client.try_acquire("fallback") as second:
                assert lease.degraded
                assert second is None
        finally:
            auth_node.process.resume()
