"""Waiters of one client, up to more than it has long polls."""

import os
import subprocess
import time
from urllib.parse import quote

import pytest
from driver.client import Client
from driver.crowd import Crowd, outcome_of
from driver.scripted import Response
from driver.worker import CLIENTS, PACKAGES, Callback, Failure, as_done
from ratequeue.testing import find_binary
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.clients(*CLIENTS)]

BACKLOG = {"blocking": 80, "asyncio": 300, "typescript": 150}
"""More waiters than each package has long polls for one queue."""


@pytest.fixture
def occupy(client, node):
    """Creates a resource with one slot, and returns its name and the lease that holds it."""

    def create():
        name = node.create(queue={"max_wait_ms": 600_000})
        return name, client.acquire(name, ttl_ms=600_000)

    return create


def path_of(name):
    return f"/resources/{quote(name, safe='')}"


def waiting_ids(node, name):
    page = node.request("GET", f"{path_of(name)}/leases?state=waiting&limit=1000")
    return [lease["id"] for lease in page["items"]]


def start_backlog(client, node, name):
    count = BACKLOG[client.worker.name]
    crowd = Crowd(client, [name] * count)
    node.await_stats(name, queue_depth=count)
    return crowd


@pytest.mark.clients("asyncio", "typescript")
def test_a_burst_stays_limited_shares_its_polls_and_leaves_the_queue_when_cancelled(worker, node, scripted, occupy):
    (name, _), gateway = occupy(), scripted.gateway(node.url)
    gateway.intercept = lambda _: scripted.pause(80)
    crowd = Crowd(Client(worker, gateway.url, on_unavailable="allow"), [name] * 2000)
    node.await_stats(name, queue_depth=2000)
    eventually("all have polled", lambda: sum(len(it["items"]) for it in scripted.bodies("acquire:batch")) > 4000)
    assert (any(acquire.is_done() for acquire in crowd.acquires), worker.warnings) == (False, [])
    assert sum(body["hold_ms"] == 0 for body in scripted.bodies("acquire")) < 200, "few short polls are sent alone"

    crowd.cancel()
    node.await_stats(name, queue_depth=0)
    assert len(scripted.received("release")) < 200, "releases are batched"


@pytest.mark.clients("typescript")  # Python's test_descriptors.py and Rust's backlog.rs check this with harder limits.
def test_a_backlog_keeps_its_positions_for_longer_than_the_server_keeps_a_silent_waiter(client, node, occupy):
    name, holder = occupy()
    crowd = start_backlog(client, node, name)
    queue = waiting_ids(node, name)
    time.sleep(21)
    holder.leave()
    granted = []
    for acquire in as_done(crowd.acquires):
        with acquire.result() as lease:
            granted.append(lease["id"])
    assert granted == queue


@pytest.mark.clients(*PACKAGES)
def test_a_parked_waiter_reports_its_position_and_learns_of_its_timeout_and_its_end(client, node, occupy):
    name, _ = occupy()
    crowd, on_wait = start_backlog(client, node, name), Callback()
    last = client.start_acquire(name, on_wait=on_wait)
    eventually("it has polled", lambda: len(on_wait.calls) > 1)
    assert {status["position"] for (status,) in on_wait.calls} == {len(crowd.acquires) + 1}
    with pytest.raises(Failure) as timeout:
        client.acquire(name, timeout_ms=300)
    assert timeout.value["code"] == "wait-timeout"

    node.request("POST", f"/leases/{waiting_ids(node, name)[-1]}/release", {})
    assert outcome_of(last) == "LeaseLost"
    # The blocking client cannot cancel many waiters.
    node.request("DELETE", path_of(name))
    assert "held" not in crowd.outcomes()


@pytest.mark.clients("asyncio", "typescript")
def test_a_waiter_has_a_long_poll_beside_a_backlog_of_another_resource_or_priority(worker, node, scripted, occupy):
    (crowded, _), (beside, _) = occupy(), occupy()
    client = Client(worker, scripted.gateway(node.url).url)
    crowd = start_backlog(client, node, crowded)

    def holds(key):
        return [request.body["hold_ms"] for request in scripted.items("acquire") if request.key == key]

    for name, priority in ((beside, 5), (crowded, 0)):
        waiter = client.start_acquire(name, priority=priority, idempotency_key=name)
        eventually("it polls", lambda name=name: len(holds(name)) > 1)
        assert holds(name)[:2] == [0, 5000]
        waiter.cancel()
    crowd.cancel()


def test_waiters_that_are_dropped_during_a_suspension_queue_again_unless_they_have_a_callers_key(
    worker, client, node, occupy
):
    name, holder = occupy()
    count = BACKLOG["asyncio"] if worker.name == "asyncio" else 3
    crowd, keyed = Crowd(client, [name] * count), client.start_acquire(name, idempotency_key=name)
    node.await_stats(name, queue_depth=count + 1)
    with worker.suspended():
        node.await_stats(name, 40, queue_depth=0)
    assert outcome_of(keyed) == "LeaseLost"
    node.await_stats(name, queue_depth=count)
    holder.leave()
    assert crowd.outcomes() == {"held"}


def test_a_lease_that_is_granted_late_in_a_long_poll_is_not_lost(client, node, occupy):
    name, holder = occupy()
    waiter = client.start_acquire(name, ttl_ms=1000)
    node.await_stats(name, queue_depth=1)
    time.sleep(2.5)
    holder.leave()
    # The long poll was sent 2.5 s before the grant, which is longer than the TTL.
    with waiter.result() as lease:
        time.sleep(1.5)
        assert (lease.read()["lost"], node.request("GET", f"/leases/{lease['id']}")["state"]) == (False, "held")


def test_the_cli_never_runs_its_command_without_the_lease(scripted):
    command = [find_binary(), "acquire", "r", "--wait", "100ms", "--", "echo", "ran"]
    waiting = {"id": "g.1", "resource": "r", "state": "waiting", "position": 1, "retry_after_ms": 500}
    environment = {**os.environ, "RATEQUEUE_URL": scripted.node({"acquire": [Response(200, waiting)]})}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=30, check=False)
    assert (done.returncode, "ran\n" in done.stdout + done.stderr) == (75, False)
    assert scripted.requests[-1].path == "/v1/leases/g.1/release", "the wait is cancelled"
    assert len(scripted.requests) < 60, "this node ignores `hold_ms`, so the client must pause between polls"
