"""A release that fails is retried in the background. test_late_reports.py has more cases for the packages."""

import time
from contextlib import nullcontext
from dataclasses import replace

import pytest
from driver.client import Client
from driver.worker import CLIENTS, PYTHON, Failure
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.clients("rust")]


def connect(worker, scripted, script):
    """Returns a client of a node at which only the leases of `priced` have a spend."""

    def grant(request):
        held = scripted.response("200 held", request)
        return replace(held, body={**held.body, "lane": "acme", "spend": 9 if request.resource == "priced" else None})

    scripted.ttl_ms, script["acquire"] = 600_000, grant
    return Client(worker, scripted.node(script), retry_timeout_ms=2000)


def hold(client, resource, used):
    lease = client.acquire(resource)
    lease.call("report", used)
    return lease


def await_accepted(client, scripted):
    """Returns the bodies of the releases that the node has accepted, once the client has no more to send."""

    def accepted():
        return [request.body for request in scripted.received("release") if request.reply == "200 released"]

    eventually("a release is accepted", accepted)
    client.call("flush")
    return accepted()


@pytest.mark.clients(*CLIENTS)
@pytest.mark.parametrize("resource", ["plain", "priced"])
@pytest.mark.parametrize("failure", ["hang", "503 no-leader"])
def test_a_release_outlasts_the_retry_timeout(worker, scripted, resource, failure):
    client = connect(worker, scripted, script := {"release": [failure]})
    lease = hold(client, resource, used=2)
    # Only Rust reports the failure to its caller.
    with pytest.raises(Failure, match="Unavailable") if worker.name == "rust" else nullcontext():
        lease.call("release")
    time.sleep(2)
    del script["release"]
    assert await_accepted(client, scripted) == [{"used": 2}]
    warns = worker.name in PYTHON and resource == "plain"
    assert ["could not be released" in warning for warning in worker.warnings] == [True] * warns


def test_a_retried_release_has_no_outdated_feedback(worker, scripted):
    client = connect(worker, scripted, script := {"release": ["503 no-leader"]})
    feedback = {"outcome": "throttled", "retry_after_ms": 400, "observed": {"tokens": {"remaining": 0}}}
    with pytest.raises(Failure):
        hold(client, "priced", used=2).call("release", **feedback)
    del script["release"]
    # The 400 ms have passed, so the delay is the minimum of 1 ms.
    assert await_accepted(client, scripted) == [{"used": 2, "outcome": "throttled", "retry_after_ms": 1}]
    assert worker.warnings == []


def test_a_background_release_warns_when_it_fails_and_when_it_is_lost(worker, scripted):
    client = connect(worker, scripted, script := {"release": ["503 no-leader"]})
    hold(client, "plain", used=1).call("release_in_background")
    eventually("the release fails", lambda: worker.warnings)
    script["release"] = ["403 forbidden"]
    eventually("it is lost", lambda: len(worker.warnings) == 2)
    assert worker.warnings[1].startswith("a release is lost (forbidden)")


# The server still applies the report of an expired lease, so that report is not lost.
@pytest.mark.parametrize(
    ("error", "lost"), [("410 lease-expired", 0), ("404 lease-not-found", 1), ("503 no-leader", 1)]
)
def test_a_lost_report_is_logged_with_its_lane_and_amounts(worker, scripted, error, lost):
    client = connect(worker, scripted, {"release": [error]})
    with pytest.raises(Failure):
        hold(client, "priced", used=7).call("release")
    client.call("cancel_releases")
    assert [warning.endswith('lane acme, {"used":7}') for warning in worker.warnings] == [True] * lost
