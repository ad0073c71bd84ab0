"""The client acts on the fields of an error. A gateway removes the text of each error that a real node sends."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable, Optional

import httpx
import pytest
from cluster import Cluster
from gateway import Gateway, Reply, Seen, gateway, problem

import ratequeue
from ratequeue.testing import Node

Make = Callable[..., str]
TOKENS = {"tpm": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000}}
PRICES = {"input": 1_000_000, "output": 1_000_000, "cache_read": 0}


def without_text(body: Any) -> Any:
    return {**body, "detail": "No text."} if "code" in body else body


@pytest.fixture
def gate(ratequeue_node: Node) -> Iterator[Gateway]:
    with gateway(ratequeue_node.url) as gate:
        gate.rewrite = without_text
        yield gate


@pytest.fixture
def own(gate: Gateway) -> Iterator[ratequeue.Client]:
    with ratequeue.Client(gate.url) as own:
        yield own


def test_errors_have_the_fields_of_the_response(own: ratequeue.Client, make: Make) -> None:
    near, far = make(limits=TOKENS), make(placement="global")
    with pytest.raises(ratequeue.LoadTooLarge) as large:
        own.acquire(near, 1001).open()
    assert (large.value.limit, large.value.cost, large.value.capacity, large.value.field) == ("tpm", 1001, 1000, None)
    with pytest.raises(ratequeue.ConfigurationError) as invalid:
        own.acquire(make(limits=TOKENS, prices=PRICES), 1).open()
    assert (invalid.value.field, invalid.value.placements) == ("load", None)
    with pytest.raises(ratequeue.ConfigurationError) as mismatch:
        own.acquire([near, far], idempotency_key=near).open()
    assert mismatch.value.placements == {near: "local", far: "global"}


@pytest.mark.simulated
def test_a_pool_over_three_placements_is_split_after_one_mismatch(tmp_path: Path) -> None:
    members = {"eu1": "eu", "us1": "us", "all1": "global", "eu2": "eu", "us2": "us", "all2": "global"}
    slot: ratequeue.LimitSettings = {"kind": "concurrency", "quota": 1}
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        with gateway(cluster.urls[1]) as gate, ratequeue.Client(gate.url) as own:
            gate.rewrite = without_text
            for name, placement in members.items():
                own.resources.put(name, {"placement": placement, "limits": {"slots": slot}})
                if name != "all2":
                    own.resources.pause(name)
            with own.acquire(list(members), timeout=0) as lease:
                assert lease.resource == "all2"
    sent = {seen.key: seen.body["any_of"] for seen in gate.seen if seen.action == "acquire"}
    assert list(sent.values()) == [list(members), ["eu1", "eu2"], ["us1", "us2"], ["all1", "all2"]]


@pytest.mark.parametrize("part", ["billed", "observed"])
def test_a_release_drops_only_the_rejected_part(
    own: ratequeue.Client, gate: Gateway, ratequeue_node: Node, make: Make, part: str
) -> None:
    name = make(limits=TOKENS, prices=PRICES)
    invalid = {"billed": {}, "observed": {"removed": {"remaining": 1}}}[part]

    def corrupt(seen: Seen) -> Optional[Reply]:
        if seen.action != "release" or part not in seen.body:
            return None
        response = httpx.post(ratequeue_node.url + seen.path, json={**seen.body, part: invalid}, trust_env=False)
        return response.status_code, without_text(response.json())

    gate.intercept = corrupt
    with own.acquire(name, {"input": 100, "output": 100}) as lease:
        lease.feedback(outcome="failed", observed={"tpm": 900}, defer=True)
        lease.report({"input": 30, "output": 10}, billed={"input": 5, "cache_read": 25, "output": 10})
    first, second = gate.bodies("release")
    assert first.keys() == {"used", "outcome", "observed", "billed"}
    assert second == {field: value for field, value in first.items() if field != part}
    assert own.stats(name)["held"] == 0


@pytest.mark.parametrize(("method", "loads"), [("GET", [1, {}]), ("POST", [1, {"input": 0, "output": 0}])])
def test_only_a_load_that_is_a_number_is_replaced(
    own: ratequeue.Client, gate: Gateway, method: str, loads: Any
) -> None:
    gate.intercept = lambda seen: problem(400, "bad-request", field="load") if seen.action == "acquire" else None
    with httpx.Client(transport=httpx.MockTransport(lambda request: httpx.Response(200))) as original:
        http = ratequeue.wrap(original, "priced", client=own)
        with pytest.raises(ratequeue.ConfigurationError):
            http.request(method, "http://127.0.0.1:1/v1/models/m:embedContent", json={})
    sent = {seen.key: seen.body.get("load", 1) for seen in gate.seen if seen.action == "acquire"}
    assert list(sent.values()) == loads


def test_an_ended_lease_gives_its_advice_once(client: ratequeue.Client, make: Make) -> None:
    name = make()
    client.acquire(name, idempotency_key=name).open().release()
    with pytest.raises(ratequeue.LeaseLost, match=r"has ended\. Omit idempotency_key"):
        client.acquire(name, idempotency_key=name).open()
