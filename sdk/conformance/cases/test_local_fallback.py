"""The outage modes of a lease: `deny`, `allow` and the local fallback. Each package tests its limiter itself."""

import re
import threading
import uuid

import pytest
from driver import table
from driver.client import Client
from driver.worker import Failure
from waiting import eventually

pytestmark = pytest.mark.simulated

HALF = {"local": 0.5}
HOURLY = {"kind": "rate", "quota": 100, "window_ms": 3_600_000}


def slots(quota):
    return {"slots": {"kind": "concurrency", "quota": quota}}


def test_each_call_may_choose_its_outage_mode(worker, own_node, own_process):
    client = Client(worker, own_node.url, retry_timeout_ms=1500)
    client.call("resources.put", "r", {"limits": slots(4)})
    with client.acquire("r", on_unavailable=HALF) as lease:
        assert not lease["degraded"]
    own_process.kill()

    advice = {"python": "Check that nodes are running", "typescript": "it had no effect"}[worker.language]
    with pytest.raises(Failure, match=f"Unavailable: Cannot connect to {own_node.url}.*{advice}") as raised:
        client.acquire("r")
    assert raised.value["no_effect"]

    with client.acquire("r", on_unavailable="allow") as lease:
        assert (lease["degraded"], lease["fencing_token"]) == (True, 0)
        # A program may pass it to a wait. TypeScript's is infinite, which JSON cannot hold.
        assert worker.language == "typescript" or 0 < lease["expires_in_ms"] / 1000 < threading.TIMEOUT_MAX
        lease.call("report", 1)

    with client.acquire("r", on_unavailable=HALF) as lease, client.acquire("r", on_unavailable=HALF):
        assert lease["degraded"]
        with pytest.raises(Failure, match="WaitTimeout"):
            client.acquire("r", on_unavailable=HALF, timeout_ms=200)
        with pytest.raises(Failure, match="Rejected"):
            client.acquire("r", on_unavailable=HALF, timeout_ms=0)
    client.acquire("r", on_unavailable=HALF).leave()


def test_the_fallback_enforces_a_share_of_the_last_known_limits(worker, gateway):
    name, client = uuid.uuid4().hex, Client(worker, gateway.url, on_unavailable=HALF, retry_timeout_ms=1500)
    client.call("resources.put", name, {"limits": {"units": HOURLY, **slots(2)}})
    gateway.intercept = lambda _: "503 no-quorum"
    with client.try_acquire(name, load=30) as lease:
        assert lease["degraded"]
        assert client.try_acquire(name) is None
        waiter = client.start_acquire(name, load=20)
    with waiter.result() as lease:
        assert lease["degraded"]

    with pytest.raises(Failure, match="WaitTimeout"):
        client.acquire(name, timeout_ms=20)
    with pytest.raises(Failure, match=r"Unavailable: .*exceeds (the local|this process's) share"):
        client.acquire(name, load=51)
    cause = {"python": "no-quorum", "typescript": "no limits are known"}[worker.language]
    with pytest.raises(Failure, match=f"Unavailable: .*{cause}"):
        client.acquire("unknown")
    assert re.search("continues with local limits|continuing with a local limit", str(worker.warnings))


def test_a_dry_run_does_not_change_the_known_limits(worker, gateway):
    name, client = uuid.uuid4().hex, Client(worker, gateway.url, on_unavailable={"local": 1})
    client.call("resources.put", name, {"limits": slots(1)})
    for method in ("resources.put", "resources.patch"):
        assert client.call(method, name, {"limits": slots(9)}, dry_run=True)["limits"]["slots"]["quota"] == 9
        assert worker.language != "python" or client.call("limits", name)["slots"]["quota"] == 1
    gateway.intercept = lambda _: "503 no-quorum"
    assert client.try_acquire(name)["degraded"]
    assert client.try_acquire(name) is None


def test_a_key_that_may_only_acquire_learns_the_limits(worker, auth_node, auth_admin, scripted):
    name, gateway = auth_admin.create(limits={"units": HOURLY}), scripted.gateway(auth_node.url)
    client = Client(worker, gateway.url, api_key=auth_node.worker_key(uuid.uuid4().hex)["key"], on_unavailable=HALF)
    client.acquire(name, load=0).leave()
    eventually("the limits are read", lambda: any(request.reply for request in scripted.received("read")))
    scripted.await_quiet()

    gateway.intercept = lambda _: "hang"
    assert client.acquire(name, load=50, retry_timeout_ms=300)["degraded"]
    assert client.try_acquire(name) is None


def test_the_fallback_covers_pools_lanes_and_calendar_limits(worker, scripted):
    monthly = {"calls": {"kind": "rate", "quota": 2, "period": "month", "time_zone": "Asia/Tokyo", "cost": "one"}}
    client = Client(worker, scripted.down(), retry_timeout_ms=100, on_unavailable={**HALF, "limits": monthly})
    for expected in "ab":
        with client.acquire(["a", "b"], lane="tenant") as lease:
            assert (lease["resource"], lease["lane"], lease["degraded"]) == (expected, "tenant", True)
    with pytest.raises(Failure, match="Rejected") as raised:
        client.acquire(["a", "b"], timeout_ms=0)
    assert raised.value["retry_after_ms"] > 28 * 86_400_000
    assert client.acquire(["b", "a"], on_unavailable="allow")["resource"] == "b"


@pytest.mark.parametrize("row", table("local")["reports"], ids=lambda row: row["name"])
def test_report(worker, scripted, row):
    fallback = {"local": 1, "limits": {"units": {**HOURLY, "quota": row["quota"]}}}
    client = Client(worker, scripted.down(), on_unavailable=fallback)
    for _ in range(row["grants"]):
        with client.acquire("r", load=row["load"], timeout_ms=0, retry_timeout_ms=100) as lease:
            lease.call("report", row["used"])
    assert client.try_acquire("r", load=row["load"], retry_timeout_ms=100) is None
