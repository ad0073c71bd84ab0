"""The report of a priced lease whose release fails: it is retried for ten minutes, and then logged."""

import time

import pytest
from driver.client import Client
from driver.meters import Bill, bill_of, create_priced, usage_rows
from waiting import eventually

# Both of Python's clients leave the retries to one thread.
pytestmark = [pytest.mark.simulated, pytest.mark.clients("blocking", "typescript")]

LOAD, USED = {"input": 100, "output": 100}, {"input": 100, "output": 4000}


def failing_releases(scripted, node):
    gateway = scripted.gateway(node.url)
    gateway.intercept = lambda request: "503 no-quorum" if request.kind.startswith("release") else None
    return gateway


def test_a_report_is_retried_for_minutes_without_its_outdated_feedback(worker, node, scripted):
    name, gateway = create_priced(node), failing_releases(scripted, node)
    with Client(worker, gateway.url, retry_timeout_ms=1000).acquire(name, load=LOAD) as lease:
        lease.call("report", USED)
        lease.release_with(outcome="throttled", retry_after_ms=60_000, observed={"leases": {"remaining": 0}})
    time.sleep(540)
    gateway.intercept = lambda _: None

    # The lease has expired meanwhile, and the late report replaces the estimate.
    eventually("the report arrives", lambda: usage_rows(node, name)[0]["spend"] == 40_100, seconds=60)
    assert bill_of(node, name) == Bill(40_100)
    assert scripted.received("release")[-1].body == {"used": USED, "outcome": "throttled", "retry_after_ms": 1}
    # TypeScript logs the expiry.
    assert [warning for warning in worker.warnings if "lease-expired" not in warning] == []


def test_a_report_that_is_not_delivered_in_ten_minutes_is_logged(worker, node, scripted):
    client = Client(worker, failing_releases(scripted, node).url, retry_timeout_ms=1000)
    with client.acquire(create_priced(node), load=LOAD, lane="acme") as lease:
        lease.call("report", USED)
    time.sleep(590)
    assert worker.warnings == []
    eventually("the loss is logged", lambda: worker.warnings, seconds=60)
    [warning] = worker.warnings
    assert [part in warning for part in ("may be lost", "lane acme", "4000", "1100")] == [True] * 4, warning
