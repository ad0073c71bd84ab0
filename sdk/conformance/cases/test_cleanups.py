"""Cleanups by key after acquires without a response: their batches, their retries and their end."""

import re
import time

import pytest
from driver.client import Client
from driver.crowd import Crowd, distinct, timed_outcome
from driver.scripted import always
from driver.worker import CLIENTS, PACKAGES, PYTHON
from virtual_clock import bound
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.clients(*CLIENTS)]

CANCELLING = ("asyncio", "typescript", "rust")
"""The clients that can cancel many acquires at once."""
BATCH_MAX = 256


def fail(client, resources):
    """Makes acquires that time out at a node whose acquires hang. Each one that was sent needs a cleanup."""
    window = {"outage_after_ms" if client.worker.name == "rust" else "retry_timeout_ms": 300}
    assert Crowd(client, resources, timeout_ms=0, **window).outcomes() <= {"Unavailable", "Rejected"}


def cleanups(scripted, resource):
    return [
        each for each in scripted.received("cleanup") + scripted.received("cleanup:batch") if each.resource == resource
    ]


def cleaned(scripted, resource="r"):
    """Returns the keys whose cleanups have got a response."""
    served = [each for each in cleanups(scripted, resource) if each.reply not in (None, "hang")]
    return {item.key for request in served for item in request.items}


def sent(scripted, resource="r"):
    acquires = scripted.received("acquire") + scripted.received("acquire:batch")
    return {item.key for request in acquires if request.resource == resource for item in request.items}


def not_cleaned_up(worker):
    """Returns the number of cleanups that the client has reported as lost."""
    of_r = "" if worker.name == "rust" else ", such as one of r,"
    return sum(map(int, re.findall(rf"(\d+) failed acquires{of_r} were not cleaned up", "\n".join(worker.warnings))))


def test_a_resource_has_one_batch_in_flight_which_blocks_no_other_resource(worker, scripted):
    script = {"acquire": ["hang"], "cleanup": lambda it: "hang" if it.resource == "far" else "after 100: 200 held"}
    client, count = Client(worker, scripted.node(script)), 25 if worker.name == "blocking" else 600
    fail(client, ["far"] * count + ["r"] * count)
    eventually("all of r are released", lambda: len(scripted.items("release")) == len(sent(scripted)))

    assert len(sent(scripted)) == len(sent(scripted, "far")) == count
    assert len(cleanups(scripted, "r")) < 20
    [stalled] = cleanups(scripted, "far")
    assert len(stalled.items) <= BATCH_MAX

    del script["cleanup"]
    eventually("none is skipped", lambda: cleaned(scripted, "far") == sent(scripted, "far"), 60)
    for cleanup in scripted.items("cleanup"):
        assert cleanup.headers["ratequeue-cancel"] == "unused"
        assert "ratequeue-deadline-ms" not in cleanup.headers


@pytest.mark.clients(*CANCELLING)
def test_the_cleanups_of_many_cancelled_acquires_are_batched(worker, scripted):
    client = Client(worker, scripted.node({"acquire": ["after 1000: 200 held"], "cleanup": ["after 100: 200 held"]}))
    crowd = Crowd(client, ["r"] * 200)
    eventually("all are in flight", lambda: len(sent(scripted)) == 200)
    before = len(scripted.requests)
    crowd.cancel()
    assert crowd.outcomes() == {"Cancelled"}
    eventually("all are released", lambda: len({each.path for each in scripted.items("release")}) == 200)
    # TypeScript sends up to 16 requests of each kind alone.
    assert len(scripted.requests) - before < (40 if worker.name == "typescript" else 20)


@pytest.mark.clients(*CANCELLING)
def test_acquires_that_are_cancelled_during_their_batch_leave_nothing_behind(worker, node, scripted):
    name, gateway, overtaking = node.create(), scripted.gateway(node.url), []
    client = Client(worker, gateway.url)

    def delay_batches(request):
        if request.kind == "acquire:batch":
            scripted.pause(300)
            overtaking.extend(scripted.keys("cleanup") & {item.key for item in request.items})

    gateway.intercept = delay_batches
    with Client(worker, node.url).acquire(name):
        crowd = Crowd(client, [name] * 50)
        eventually("all are in flight", lambda: len(sent(scripted, name)) == 50)
        crowd.cancel()
        assert crowd.outcomes() == {"Cancelled"}
        client.call("flush")
        node.await_stats(name, queue_depth=0)
    assert scripted.received("acquire:batch")
    assert len(scripted.keys("acquire") | scripted.keys("cleanup")) == 50
    # Python relies on the node, which grants no lease to a key that it has seen cancelled.
    assert overtaking == [] or worker.name == "asyncio"


def test_a_flush_waits_for_all_cleanups(worker, scripted):
    client = Client(worker, scripted.node({"acquire": ["hang"], "cleanup": ["after 200: 410 lease-ended"]}))
    count = 50 if worker.name == "blocking" else 600
    fail(client, ["r"] * count)
    client.call("flush")
    assert (cleaned(scripted), len(sent(scripted))) == (sent(scripted), count)


@pytest.mark.clients(*PACKAGES)
@pytest.mark.parametrize(("key", "releases"), [(None, []), ("job-1", [{"used": 0}])])
def test_a_lost_grant_needs_a_release_only_under_the_key_of_a_caller(worker, node, scripted, key, releases):
    name, gateway = node.create(), scripted.gateway(node.url)
    gateway.intercept = lambda it: it.forward(node.url) and "503 unknown-outcome" if it.kind == "acquire" else None
    client, options = Client(worker, gateway.url), {"idempotency_key": f"{key}-{name}"} if key else {}
    assert timed_outcome(client, name, timeout_ms=0, retry_timeout_ms=500, **options)[0] == "Unavailable"
    assert client.call("flush")
    assert (node.stats(name)["held"], scripted.bodies("release")) == (0, releases)


@pytest.mark.parametrize("key", [None, "job-1"])
def test_only_the_cleanup_of_a_generated_key_outlasts_the_retry_timeout(worker, scripted, key):
    script = always("hang")
    client = Client(worker, scripted.node(script), retry_timeout_ms=500)
    assert timed_outcome(client, "r", **({"idempotency_key": key} if key else {}))[0] == "Unavailable"
    time.sleep(6)
    script.clear()
    time.sleep(10)
    assert len(cleaned(scripted)) == (0 if key else 1)
    # Only TypeScript warns about the lost cleanup of a caller's key.
    assert len(worker.warnings) == (1 if key and worker.name == "typescript" else 0)


def test_closing_sends_the_cleanups_that_wait_for_a_retry(worker, scripted):
    script = always("hang")
    client = Client(worker, scripted.node(script))
    fail(client, ["r"] * 32)
    time.sleep(4)
    script.clear()
    client.close()
    assert (len(cleaned(scripted)), worker.warnings) == (32, [])


def test_closing_logs_the_cleanups_that_no_node_has_taken(worker, scripted):
    client = Client(worker, scripted.node(always("hang")), retry_timeout_ms=1000)
    fail(client, ["r"] * 20)
    client.close()
    eventually("they are logged", lambda: worker.warnings)
    assert (not_cleaned_up(worker), len(worker.warnings)) == (20, 1)


@pytest.mark.parametrize("count", [1, 32])
def test_denied_cleanups_are_logged(worker, scripted, count):
    client = Client(worker, scripted.node({"acquire": ["hang"], "cleanup": ["403 forbidden"]}))
    fail(client, ["r"] * count)
    eventually("they are logged", lambda: worker.warnings)
    expected = "^a failed acquire was not cleaned up" if worker.name == "rust" else "were not cleaned up.*denied"
    assert re.search(expected, worker.warnings[0])
    if worker.name in PYTHON:  # The others do not count denied cleanups.
        eventually("all are counted", lambda: not_cleaned_up(worker) == count)


@pytest.mark.fresh
@pytest.mark.clients("typescript")  # Python's exit has its own tests.
def test_a_program_tries_all_cleanups_and_exits_although_none_gets_a_response(worker, scripted):
    crowd = Crowd(Client(worker, scripted.node(always("hang")), retry_timeout_ms=600_000), distinct(50) * 2)
    time.sleep(5)
    crowd.cancel()
    began = time.monotonic()
    assert (worker.exit(), time.monotonic() - began < bound(55)) == (0, True)
    assert f" {len(scripted.keys('acquire'))} failed acquires" in f" {worker.warnings[-1]}"
    assert scripted.keys("cleanup") == scripted.keys("acquire")
