"""The client during a rolling upgrade, at nodes that lack a feature."""

from __future__ import annotations

import asyncio
from typing import Callable, Optional

import pytest
from driver.scripted import Request, Scripted
from waiting import eventually

import ratequeue
import ratequeue.aio as rq
from ratequeue.testing import Node

Make = Callable[..., str]
LIMITS = {
    "tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000},
    "slots": {"kind": "concurrency", "quota": 8},
}


def test_not_found_and_conflict_are_configuration_errors(client: ratequeue.Client, make: Make) -> None:
    with pytest.raises(ratequeue.ConfigurationError) as missing:
        client.resources.get("no-such-resource")
    with pytest.raises(ratequeue.ConfigurationError) as conflict:
        client.resources.put(make(), {"limits": {"slots": {"kind": "concurrency", "quota": 7}}}, create_only=True)
    assert (type(missing.value), type(conflict.value)) == (ratequeue.NotFound, ratequeue.Conflict)


def reject_feedback(request: Request) -> Optional[str]:
    known = {"extend": {"ttl_ms"}, "release": {"used"}, "release:batch": {"id", "used"}}.get(request.kind)
    items = request.body.get("items", [request.body])
    is_rejected = known is not None and any(item.keys() - known for item in items)
    return "400 invalid-request" if is_rejected else None


def test_rejected_feedback_does_not_lose_the_release_or_the_usage(
    ratequeue_node: Node, scripted: Scripted, client: ratequeue.Client, make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    name, proxy = make(limits=LIMITS), scripted.gateway(ratequeue_node.url)
    proxy.intercept = reject_feedback
    with ratequeue.Client(proxy.url) as own:
        with own.acquire(name, 100) as lease:
            lease.feedback(outcome="throttled", retry_after=30, observed={"tpm": 0})
            lease.report(40)
        with own.acquire(name, 100) as lease:
            lease.feedback(used=300)
            eventually("the running total is rejected", lambda: {"used": 300} in scripted.bodies("extend"))

    async def run() -> None:
        async with rq.AsyncClient(proxy.url) as own:
            leases = await asyncio.gather(*(own.acquire(name, 100).open() for _ in range(2)))
            leases[0].feedback(outcome="failed", used=1, defer=True)
            await asyncio.gather(*(lease.release() for lease in leases))

    asyncio.run(run())
    stats = client.stats(name)
    assert (stats["held"], stats["limits"]["tpm"]["used"]) == (0, 40 + 300 + 1 + 100)
    warned = [message for message in caplog.messages if "rejected the feedback" in message]
    assert 0 < len(warned) == len(set(warned))
