"""Pauses, and the feedback that a program gives on its lease."""

import pytest
from driver.client import Client
from driver.worker import PYTHON, Failure
from waiting import eventually

pytestmark = pytest.mark.simulated

TPM = {"kind": "rate", "quota": 10_000, "window_ms": 600_000}
THROTTLED = {"outcome": "throttled", "retry_after_ms": 30_000}


def used(node, name):
    return node.stats(name)["limits"]["tpm"]["used"]


def test_a_paused_resource_grants_nothing_until_it_is_resumed(client, node):
    name = node.create(slots=2)
    paused = client.call("resources.pause", name, for_ms=120_000, reason="maintenance")["paused"]
    assert (paused["reason"], paused["cause"]) == ("maintenance", "manual")
    with pytest.raises(Failure, match="Rejected") as raised:
        client.acquire(name, timeout_ms=0)
    assert raised.value["code"] == "paused"
    assert 60_000 < raised.value["retry_after_ms"] <= 120_000
    assert client.try_acquire(name) is None

    waiter = client.start_acquire(name)
    node.await_stats(name, queue_depth=1)
    assert "paused" not in client.call("resources.resume", name)
    with waiter.result():
        assert "paused" not in client.call("resources.get", name)


def test_a_timeout_names_a_pause_that_has_no_end(client, node):
    name = node.create()
    assert "remaining_ms" not in client.call("resources.pause", name)["paused"]
    with pytest.raises(Failure, match=r"WaitTimeout: .*is paused") as raised:
        client.acquire(name, timeout_ms=50)
    assert raised.value["violated"] == ["pause:manual"]
    assert "longer timeout" not in raised.value["message"]


def test_feedback_is_sent_at_once_and_keeps_the_deadline(worker, node, gateway, scripted):
    name, client = node.create(limits={"tpm": TPM}), Client(worker, gateway.url)
    with client.acquire(name, load=100, ttl_ms=600_000) as lease:
        lease.call("feedback", observed={"tpm": {"remaining": 1000}})
        eventually("the observed limit applies", lambda: used(node, name) == 9000)
        lease.call("feedback", **THROTTLED)
        eventually("the resource is paused", lambda: "paused" in node.stats(name))
        [held] = client.call("resources.leases", name)
        assert held["expires_in_ms"] > 300_000, "the default TTL was applied"
    assert all("ttl_ms" not in request.body for request in scripted.received("extend"))
    paused = node.stats(name)["paused"]
    assert paused["cause"] == "throttled"
    assert 10_000 < paused["remaining_ms"] <= 30_000


@pytest.mark.clients(*PYTHON)  # TypeScript has neither a running total nor these short forms.
def test_a_running_total_and_the_short_forms_of_feedback(client, node):
    name = node.create(limits={"tpm": TPM})
    with client.acquire(name, load=100) as lease:
        lease.call("feedback", used=700)
        eventually("the excess is debited", lambda: used(node, name) == 700)
        lease.call("feedback", observed={"tpm": 1000})
        eventually("the observed limit applies", lambda: used(node, name) == 9000)
        lease.call("throttled", 30)
        eventually("the resource is paused", lambda: "paused" in node.stats(name))
    assert 10_000 < node.stats(name)["paused"]["remaining_ms"] <= 30_000


def test_an_unknown_observed_limit_does_not_lose_the_rest_of_a_release(client, node):
    name = node.create(limits={"tpm": TPM})
    lease = client.acquire(name, load=100)
    lease.call("report", 40)
    lease.release_with(**THROTTLED, observed={"removed": {"remaining": 5}})
    stats = node.stats(name)
    assert (stats["held"], used(node, name), stats["paused"]["cause"]) == (0, 40, "throttled")


def test_an_expired_lease_still_reports_its_usage_and_its_outcome(worker, node, gateway):
    name = node.create(limits={"tpm": TPM})
    gateway.intercept = lambda request: "hang" if "ttl_ms" in request.body and request.kind == "extend" else None
    lease = Client(worker, gateway.url).acquire(name, load=100, ttl_ms=1000)
    node.await_stats(name, held=0)
    if worker.language == "python":
        # Python's `report` also checks the lease, and its feedback works on a lost one.
        with pytest.raises(Failure, match="LeaseLost"):
            lease.call("report", 900)
        lease.call("feedback", **THROTTLED)
        lease.leave()
    else:
        lease.call("report", 900)
        lease.release_with(**THROTTLED)
    assert (used(node, name), "paused" in node.stats(name)) == (900, True)


def test_each_warning_of_the_server_is_logged_once(worker, client, node):
    name = node.create(limits={"itpm": {**TPM, "cost": "input"}})
    for _ in range(3):
        with client.acquire(name, load={"input": 5}) as lease:
            lease.call("report", {"inptu": 5})
    [warning] = worker.warnings
    assert name in warning
    assert "input" in warning

    worker.warnings.clear()
    for _ in range(2):
        client.call("resources.put", name, {"limits": {"rpm": TPM}})
    [warning] = worker.warnings
    assert "rpm" in warning
