"""The remaining quota on leases and rejections."""

import asyncio
import json
import pickle
from pathlib import Path

import pytest
from gateway import gateway
from relay import Relay

import ratequeue
import ratequeue.aio
from ratequeue import LimitStatus
from ratequeue._remaining import parse

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "remaining.json").read_text())
DAY = 86_400


@pytest.fixture
def limited(make):
    """A resource with 100 slots and a budget of three requests a day, and the key of that budget."""
    budget = make(limits={"daily": {"kind": "rate", "quota": 3, "window_ms": 1000 * DAY}})
    return make(100, budgets=[budget]), f"budget:{budget}:daily"


@pytest.mark.parametrize(("header", "expected"), CASES)
def test_headers(header, expected):
    assert parse(header) == {name: LimitStatus(*values) for name, values in expected.items()}


@pytest.mark.parametrize("is_proxied", [False, True])
def test_grants_count_down_to_a_rejection(is_proxied, ratequeue_node, limited):
    name, key = limited
    with (
        Relay(ratequeue_node.url, is_proxy=True) as relay,
        ratequeue.Client(ratequeue_node.url, proxy=relay.url if is_proxied else None) as client,
    ):
        for left in (2, 1, 0):
            with client.acquire(name) as lease:
                lease.extend()
            assert (lease.limits["slots"], lease.limits[key].remaining) == (LimitStatus(99), left)
        with pytest.raises(ratequeue.Rejected) as rejection:
            client.acquire(name).open()
    status = pickle.loads(pickle.dumps(rejection.value)).limits[key]
    assert status == LimitStatus(0, pytest.approx(DAY, rel=0.05))


def test_a_waiter_gets_the_remainder_at_its_grant(client, make):
    name = make(limits={"slots": {"kind": "concurrency", "quota": 5, "cost": "load"}})
    first = client.acquire(name, 5).open()
    with client.acquire(name, 2, on_wait=lambda *_: first.release()) as lease:
        assert lease.limits == {"slots": LimitStatus(3)}


def test_each_item_of_a_batch_has_the_remainder(ratequeue_node, limited):
    name, key = limited

    async def job(client):
        try:
            async with client.acquire(name) as lease:
                return "granted", lease.limits[key].remaining
        except ratequeue.Rejected as error:
            return "rejected", error.limits[key].remaining

    async def main():
        async with ratequeue.aio.AsyncClient(gate.url) as client:
            return [sorted(await asyncio.gather(job(client), job(client))) for _ in range(2)]

    with gateway(ratequeue_node.url) as gate:
        assert asyncio.run(main()) == [[("granted", 1)] * 2, [("granted", 0), ("rejected", 0)]]
    assert [seen.action for seen in gate.seen if "release" not in seen.action] == ["acquire:batch"] * 2
