"""The remaining quota on leases and rejections."""

import uuid

import pytest
from driver.client import Client
from driver.worker import Failure

pytestmark = pytest.mark.simulated

DAY_MS = 86_400_000
ABOUT_A_DAY = pytest.approx(DAY_MS, rel=0.05)


def daily(quota):
    return {"daily": {"kind": "rate", "quota": quota, "window_ms": DAY_MS}}


def status(limit):
    return limit["remaining"], limit.get("reset_after_ms")


def test_grants_count_down_to_a_rejection(client, node):
    budget = node.create(limits=daily(3))
    name, key = node.create(slots=100, budgets=[budget]), f"budget:{budget}:daily"
    for left in (2, 1, 0):
        with client.acquire(name) as lease:
            lease.call("extend")
        limits = lease.read()["limits"]
        assert (status(limits["slots"]), limits[key]["remaining"]) == ((99, None), left)
    with pytest.raises(Failure, match="Rejected") as raised:
        client.acquire(name)
    assert status(raised.value["limits"][key]) == (0, ABOUT_A_DAY)


def test_a_calendar_limit_rejects_until_its_reset(client, node):
    monthly = {"kind": "rate", "quota": 2, "period": "month", "time_zone": "Asia/Tokyo", "cost": "one"}
    name = node.create(limits={"calls": monthly})
    with client.acquire(name), client.acquire(name), pytest.raises(Failure, match="Rejected") as raised:
        client.acquire(name, timeout_ms=0)
    resets_in_ms = client.call("resources.stats", name)["resets_in_ms"]["calls"]
    assert raised.value["retry_after_ms"] == pytest.approx(resets_in_ms, abs=60_000)


def test_a_waiter_gets_the_remainder_at_its_grant(client, node):
    name = node.create(limits={"slots": {"kind": "concurrency", "quota": 5, "cost": "load"}})
    with client.acquire(name, load=5):
        waiter = client.start_acquire(name, load=2)
        node.await_stats(name, queue_depth=1)
    with waiter.result() as lease:
        lease.call("extend")
        assert {name: status(limit) for name, limit in lease.read()["limits"].items()} == {"slots": (3, None)}


def decision_of(acquire):
    try:
        with acquire.result() as lease:
            return "granted", lease["limits"]
    except Failure as failure:
        return failure.kind, failure["limits"]


@pytest.mark.clients("asyncio", "typescript")  # The blocking client sends no batches.
def test_each_item_of_a_batch_has_the_remainder_of_its_own_budget(worker, node, gateway, scripted):
    orgs = uuid.uuid4().hex
    node.request("PUT", f"/templates/{orgs}", {"match": f"{orgs}:*", "limits": daily(100)})
    name = node.create(slots=100, budgets=[f"{orgs}:{{lane}}"])
    client = Client(worker, gateway.url)

    for expected in ("granted", "Rejected"):
        scripted.requests.clear()
        with worker.simultaneously():
            acquires = {load: client.start_acquire(name, lane=load, load=load) for load in range(60, 100)}
        for load, acquire in acquires.items():
            decision, limits = decision_of(acquire)
            assert (decision, status(limits[f"budget:{orgs}:{load}:daily"])) == (expected, (100 - load, ABOUT_A_DAY))
        assert scripted.received("acquire:batch")
        assert {request.kind for request in scripted.requests} <= {"acquire", "acquire:batch", "release"}
