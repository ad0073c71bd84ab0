"""The remaining quota on leases and rejections."""

import json
import pickle
from pathlib import Path

import pytest
from relay import Relay

import ratequeue
import ratequeue.aio
from ratequeue import LimitStatus
from ratequeue._remaining import parse

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "remaining.json").read_text())
DAY = 86_400


@pytest.mark.parametrize(("header", "expected"), CASES)
def test_headers(header, expected):
    assert parse(header) == {name: LimitStatus(*values) for name, values in expected.items()}


def test_the_remainder_passes_a_proxy_and_survives_pickling(ratequeue_node, make):
    name = make(limits={"daily": {"kind": "rate", "quota": 1, "window_ms": 1000 * DAY}})
    empty = {"daily": LimitStatus(0, pytest.approx(DAY, rel=0.05))}
    with (
        Relay(ratequeue_node.url, is_proxy=True) as relay,
        ratequeue.Client(ratequeue_node.url, proxy=relay.url) as client,
    ):
        with client.acquire(name) as lease:
            assert lease.limits == empty
        with pytest.raises(ratequeue.Rejected) as rejection:
            client.acquire(name, timeout=0).open()
    assert pickle.loads(pickle.dumps(rejection.value)).limits == empty
