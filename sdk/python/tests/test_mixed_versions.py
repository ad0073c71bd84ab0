"""The client during a rolling upgrade, and behind a gateway that simulates a newer server or rejects some requests."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from typing import Any, Callable, Optional

import pytest
from gateway import Gateway, Reply, Seen, gateway, problem
from waiting import eventually

import ratequeue
import ratequeue.aio as rq
from ratequeue._core import responses
from ratequeue._core.wire import Response
from ratequeue.testing import Node

Make = Callable[..., str]
LIMITS = {
    "tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000},
    "slots": {"kind": "concurrency", "quota": 8},
}


@pytest.fixture
def proxy(ratequeue_node: Node) -> Iterator[Gateway]:
    with gateway(ratequeue_node.url) as proxy:
        yield proxy


def with_new_fields(value: Any) -> Any:
    if isinstance(value, list):
        return [with_new_fields(item) for item in value]
    if not isinstance(value, dict):
        return value
    nested = {name: with_new_fields(item) for name, item in value.items()}
    return {**nested, "novel": {"a": [1]}} if {"id", "name", "kind", "code", "items"} & value.keys() else nested


@pytest.mark.simulated
def test_unknown_response_fields_are_ignored(proxy: Gateway, make: Make) -> None:
    name = make(slots=1)
    proxy.rewrite = with_new_fields
    with ratequeue.Client(proxy.url) as client:
        assert client.resources.get(name)["limits"]["slots"]["novel"]
        with client.acquire(name) as lease, client.try_acquire(name) as second:
            lease.extend()
            assert second is None
            assert [held["id"] for held in client.leases(name)] == [lease.id]
        assert client.stats(name)["held"] == 0


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (400, ratequeue.ConfigurationError),
        (401, ratequeue.AuthError),
        (403, ratequeue.AuthError),
        (429, ratequeue.Rejected),
        (503, ratequeue.Unavailable),
    ],
)
def test_an_unknown_error_code_is_classified_by_status(status: int, kind: type) -> None:
    body = json.dumps({"code": "novel", "detail": "The cause.", "retry_after_ms": 1500}).encode()
    error = responses.error(Response("http://a", status, {}, body, 0.0))
    assert (type(error), error.code) == (kind, "novel")
    assert "The cause." in str(error)
    if isinstance(error, ratequeue.Rejected):
        assert error.retry_after == 1.5


def test_not_found_and_conflict_are_configuration_errors(client: ratequeue.Client, make: Make) -> None:
    with pytest.raises(ratequeue.ConfigurationError) as missing:
        client.resources.get("no-such-resource")
    with pytest.raises(ratequeue.ConfigurationError) as conflict:
        client.resources.put(make(), {"limits": {"slots": {"kind": "concurrency", "quota": 7}}}, create_only=True)
    assert (type(missing.value), type(conflict.value)) == (ratequeue.NotFound, ratequeue.Conflict)


def test_optional_fields_are_sent_only_when_set(proxy: Gateway, make: Make) -> None:
    with ratequeue.Client(proxy.url) as client, client.acquire(make()) as lease:
        lease.feedback(observed={})
        lease.extend()
    assert proxy.bodies("acquire")[0].keys() == {"load", "wait_ms", "priority", "hold_ms"}
    assert proxy.bodies("extend") == proxy.bodies("release") == [{}]


@pytest.mark.parametrize(
    "rejection", [problem(404, "not-found"), (403, b"<html>"), (405, b""), (501, b""), (200, b"<html>")]
)
def test_a_missing_batch_route_is_tried_once(
    proxy: Gateway, client: ratequeue.Client, make: Make, rejection: Reply
) -> None:
    name = make(slots=3)
    proxy.intercept = lambda seen: rejection if seen.action.endswith(":batch") else None
    own = rq.AsyncClient(proxy.url)

    async def run() -> None:
        leases = await asyncio.gather(*(own.acquire(name, timeout=0).open() for _ in range(3)))
        assert len({lease.id for lease in leases}) == 3
        await asyncio.gather(*(lease.release() for lease in leases))

    for _ in range(2):
        asyncio.run(run())
    assert [len(proxy.bodies(action)) for action in ("acquire:batch", "release:batch", "release")] == [1, 1, 6]
    assert client.stats(name)["held"] == 0


def reject_feedback(seen: Seen) -> Optional[Reply]:
    known = {"extend": {"ttl_ms"}, "release": {"used"}, "release:batch": {"id", "used"}}.get(seen.action)
    items = seen.body.get("items", [seen.body])
    is_rejected = known is not None and any(item.keys() - known for item in items)
    return problem(400, "invalid-request") if is_rejected else None


def test_rejected_feedback_does_not_lose_the_release_or_the_usage(
    proxy: Gateway, client: ratequeue.Client, make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    name = make(limits=LIMITS)
    proxy.intercept = reject_feedback
    with ratequeue.Client(proxy.url) as own:
        with own.acquire(name, 100) as lease:
            lease.feedback(outcome="throttled", retry_after=30, observed={"tpm": 0})
            lease.report(40)
        with own.acquire(name, 100) as lease:
            lease.feedback(used=300)
            eventually("the running total is rejected", lambda: {"used": 300} in proxy.bodies("extend"))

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


def test_a_release_keeps_its_usage_while_a_feature_is_not_enabled(
    proxy: Gateway, client: ratequeue.Client, make: Make
) -> None:
    name, rejections = make(limits=LIMITS), [problem(503, "feature-not-enabled")]
    proxy.intercept = lambda seen: rejections.pop() if seen.action == "release" and rejections else None
    with ratequeue.Client(proxy.url) as own, own.acquire(name, 100) as lease:
        lease.report(40)
    assert proxy.bodies("release") == [{"used": 40}] * 2
    assert client.stats(name)["limits"]["tpm"]["used"] == 40


@pytest.mark.simulated
def test_the_local_fallback_ignores_an_unknown_kind_of_limit(
    proxy: Gateway, make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    name = make(slots=1)
    proxy.rewrite = lambda view: {**view, "limits": {**view["limits"], "month": {"kind": "novel"}}}
    with ratequeue.Client(
        proxy.url,
        on_unavailable=ratequeue.local(1),
    ) as client:
        client.resources.get(name)
        proxy.intercept = lambda seen: problem(503, "no-quorum")
        with client.acquire(name, retry_timeout=0.1) as lease, client.try_acquire(name) as second:
            assert lease.degraded
            assert second is None
    assert sum("ignores limit month" in message for message in caplog.messages) == 1


def test_a_lease_of_another_resource_is_not_accepted(proxy: Gateway, make: Make) -> None:
    proxy.rewrite = lambda lease: {**lease, "resource": "other"}
    with ratequeue.Client(proxy.url) as client, pytest.raises(ratequeue.RateQueueError, match="a lease of 'other'"):
        client.acquire(make()).open()
