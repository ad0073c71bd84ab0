"""A client acts on the fields of an error. A gateway removes the text of each error that a real node sends."""

from dataclasses import replace

import pytest
from driver.client import Client
from driver.scripted import problem
from driver.worker import PYTHON, Failure

from cluster import Cluster

pytestmark = pytest.mark.simulated

TOKENS = {"tpm": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000}}
PRICES = {"input": 1_000_000, "output": 1_000_000, "cache_read": 0}


def without_text(body):
    return {**body, "detail": "No text."} if "code" in body else body


@pytest.fixture
def client(worker, gateway):
    gateway.rewrite = without_text
    return Client(worker, gateway.url)


def acquires_without_retries(scripted):
    return list({request.key: request.body for request in scripted.received("acquire")}.values())


def test_errors_have_the_fields_of_the_response(client, node):
    near, far = node.create(limits=TOKENS), node.create(placement="global")
    with pytest.raises(Failure, match="LoadTooLarge") as large:
        client.acquire(near, load=1001)
    assert [large.value[name] for name in ("limit", "cost", "capacity", "field")] == ["tpm", 1001, 1000, None]
    with pytest.raises(Failure, match="ConfigurationError") as invalid:
        client.acquire(node.create(limits=TOKENS, prices=PRICES), load=1)
    assert (invalid.value["field"], invalid.value["placements"]) == ("load", None)
    with pytest.raises(Failure, match="ConfigurationError") as mismatch:
        client.acquire([near, far], idempotency_key=near)
    assert mismatch.value["placements"] == {near: "local", far: "global"}


def test_a_pool_over_three_placements_is_split_after_one_mismatch(worker, scripted, tmp_path):
    members = {"eu1": "eu", "us1": "us", "all1": "global", "eu2": "eu", "us2": "us", "all2": "global"}
    slot = {"slots": {"kind": "concurrency", "quota": 1}}
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        gateway = scripted.gateway(cluster.urls[1])
        gateway.rewrite, client = without_text, Client(worker, gateway.url)
        for name, placement in members.items():
            client.call("resources.put", name, {"placement": placement, "limits": slot})
            if name != "all2":
                client.call("resources.pause", name)
        with client.acquire(list(members), timeout_ms=0) as lease:
            assert lease["resource"] == "all2"
    pools = [body["any_of"] for body in acquires_without_retries(scripted)]
    assert pools == [list(members), ["eu1", "eu2"], ["us1", "us2"], ["all1", "all2"]]


@pytest.mark.parametrize(("part", "invalid"), [("billed", {}), ("observed", {"removed": {"remaining": 1}})])
def test_a_release_drops_only_the_rejected_part(client, node, scripted, gateway, part, invalid):
    def corrupt(request):
        if request.kind != "release" or part not in request.body:
            return None
        response = replace(request, body={**request.body, part: invalid}).forward(node.url)
        return replace(response, body=without_text(response.body))

    name, gateway.intercept = node.create(limits=TOKENS, prices=PRICES), corrupt
    with client.acquire(name, load={"input": 100, "output": 100}) as lease:
        lease.call("report", {"input": 30, "output": 10}, billed={"input": 5, "cache_read": 25, "output": 10})
        lease.release_with(outcome="failed", observed={"tpm": {"remaining": 900}})
    first, second = scripted.bodies("release")
    assert first.keys() == {"used", "outcome", "observed", "billed"}
    assert second == {field: value for field, value in first.items() if field != part}
    assert node.stats(name)["held"] == 0


@pytest.mark.parametrize(("body", "load"), [(None, {}), ({}, {"input": 0, "output": 0})], ids=["GET", "POST"])
def test_only_a_load_that_is_a_number_is_replaced(via, scripted, account, body, load):
    url = scripted.node({"acquire": [problem(400, "bad-request", field="load")]})
    limited = via.limit(url, "priced", account().url)
    assert limited.status("/v1/models/m:embedContent", body) == "ConfigurationError"
    assert [acquire.get("load", 1) for acquire in acquires_without_retries(scripted)] == [1, load]


@pytest.mark.clients(*PYTHON)
def test_an_ended_lease_gives_its_advice_once(worker, node):
    client, name = Client(worker, node.url), node.create()
    client.acquire(name, idempotency_key=name).leave()
    with pytest.raises(Failure, match=r"LeaseLost: .*has ended\. Omit idempotency_key"):
        client.acquire(name, idempotency_key=name)
