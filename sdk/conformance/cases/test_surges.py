"""More acquires than a client sends at a time, at a node that sheds them, is slow or hangs."""

import time
from contextlib import closing

import pytest
from driver.admin import Admin
from driver.client import Client
from driver.crowd import Crowd, distinct, outcome_of, timed_outcome
from driver.limited import kind_of
from driver.scripted import always
from driver.worker import Failure, as_done
from virtual_clock import bound
from waiting import eventually

pytestmark = pytest.mark.simulated

IN_FLIGHT_MAX = {"blocking": 64, "asyncio": 256, "typescript": 64}
"""An upper bound on the single acquires that each package sends to one node at a time."""
BURST = {"asyncio": 300, "typescript": 2000}
"""Acquires of one resource: several batches, and for TypeScript more than it has in flight."""


@pytest.mark.parametrize("is_one_resource", [True, False])
def test_a_timeout_holds_for_acquires_that_queue_in_the_client(worker, scripted, is_one_resource):
    client = Client(worker, scripted.node({"acquire": ["after 300: 429 busy", "shed"]}), on_unavailable="allow")
    # A client has up to four batches of 256 acquires in flight.
    count = 1500 if is_one_resource and worker.name != "blocking" else 2 * IN_FLIGHT_MAX[worker.name]
    names = ["r"] * (count + 100) if is_one_resource else distinct(count + 100)
    # The first acquires have much more time, and keep the connections busy.
    timeouts = [3.0] * count + [0.2] * 100
    began = time.monotonic()
    with worker.simultaneously():
        acquires = [client.start_acquire(name, timeout_ms=1000 * it) for name, it in zip(names, timeouts, strict=True)]
    timeout_of = {acquire.id: timeout for acquire, timeout in zip(acquires, timeouts, strict=True)}

    for acquire in as_done(acquires):
        assert outcome_of(acquire) == "WaitTimeout"
        assert timeout_of[acquire.id] - 0.25 < time.monotonic() - began < bound(timeout_of[acquire.id] + 1.5)
    assert client.call("flush")
    assert len(scripted.keys("acquire")) < len(names), "some acquires were never sent"
    assert scripted.keys("cleanup") <= scripted.keys("acquire"), "those need no cleanup"
    for attempt in scripted.items("acquire"):
        # Python also starts a retry that has less time.
        least = 500 if worker.name == "typescript" else 50
        assert least <= int(attempt.headers["ratequeue-deadline-ms"]) <= attempt.body["wait_ms"] + 1000


@pytest.mark.parametrize(("other", "outcome", "seconds"), [("429 busy", "Rejected", 1), ("200 held", "held", 2)])
def test_only_an_overload_cuts_an_attempt_short(worker, scripted, other, outcome, seconds):
    client = Client(worker, scripted.node({"acquire": ["after 2000: 200 held", other]}))
    began, slow = time.monotonic(), client.start_acquire("r", timeout_ms=0)
    eventually("the first is in flight", lambda: scripted.received("acquire"))
    outcome_of(client.start_acquire("r", timeout_ms=0, retry_timeout_ms=300))
    assert outcome_of(slow) == outcome
    assert seconds - 0.05 < time.monotonic() - began < bound(seconds + 0.7)


@pytest.mark.parametrize("options", [{"timeout_ms": 0}, {"on_unavailable": "allow"}], ids=["no wait", "allow"])
def test_waiting_for_a_connection_is_not_a_failure(worker, scripted, options):
    client, began = Client(worker, scripted.node({"acquire": ["after 800: 200 held"]})), time.monotonic()
    assert Crowd(client, distinct(4 * IN_FLIGHT_MAX[worker.name] + 1), **options).outcomes() == {"held"}
    assert time.monotonic() - began > 3, "the last acquires have waited for longer than the outage window"


def test_a_lease_does_not_wait_behind_the_acquires_of_its_client(worker, scripted):
    scripted.ttl_ms, script = 1500, {}
    client = Client(worker, scripted.node(script))
    with client.acquire("held") as lease:
        script["acquire"] = ["hang"]
        surge = Crowd(client, distinct(300), timeout_ms=60_000)
        time.sleep(2.5)
        lease.call("check")
        lease.call("extend")
    script["read"] = ["200 held"]
    client.call("resources.stats", "held")
    assert len(scripted.received("release")) == 1
    assert len(scripted.received("acquire")) <= 1 + IN_FLIGHT_MAX[worker.name]
    scripted.ttl_ms = 60_000  # On the real clock, a busy machine cannot renew so many short leases.
    script.clear()
    assert surge.outcomes() == {"held"}


@pytest.mark.clients("rust")  # The packages reserve a number of connections instead.
def test_leases_have_their_own_connections(worker, scripted):
    scripted.ttl_ms = 3000
    with Client(worker, scripted.node({})).acquire("r"):
        eventually("the lease is extended", lambda: scripted.received("extend"))
    acquire, *others = scripted.requests
    assert {request.kind for request in others} == {"extend", "release"}
    assert acquire.port not in {request.port for request in others}


@pytest.mark.clients("asyncio", "typescript")
def test_a_burst_at_a_hung_node_fails_open_with_few_warnings(worker, scripted):
    client = Client(worker, scripted.node(always("hang")), on_unavailable="allow", retry_timeout_ms=500)
    assert Crowd(client, ["r"] * BURST[worker.name]).outcomes() == {"degraded"}
    # A client warns once for each 5 s of the outage.
    assert 1 <= len(worker.warnings) <= 7


@pytest.mark.clients("asyncio", "typescript")
def test_a_burst_at_a_hung_node_moves_to_the_next_node(worker, scripted):
    client = Client(worker, f"{scripted.node(always('hang'))},{scripted.node({})}", on_unavailable="allow")
    assert Crowd(client, ["r"] * BURST[worker.name]).outcomes() == {"held"}


def test_an_outage_is_logged_once_for_all_waiters(worker, scripted):
    client = Client(worker, scripted.down(), on_unavailable="allow", retry_timeout_ms=300)
    assert Crowd(client, ["r"] * 50).outcomes() == {"degraded"}
    assert ["continu" in warning for warning in worker.warnings] == [True]


def test_a_response_to_another_request_turns_timeouts_into_a_rejection(worker, scripted):
    client = Client(worker, scripted.node({"acquire": ["hang"], "read": ["200 held"]}))
    assert timed_outcome(client, "r", timeout_ms=0, retry_timeout_ms=1000)[0] == "Unavailable"
    scripted.await_quiet()
    second = client.start_acquire("r", timeout_ms=0, retry_timeout_ms=1000)
    time.sleep(0.3)
    client.call("resources.stats", "r")
    assert outcome_of(second) == "Rejected"


@pytest.mark.integrations("httpx", "async-httpx", "fetch")
def test_the_first_read_of_a_resource_counts_against_the_timeout_of_a_request(via, scripted, account):
    client = Client(via.worker, scripted.node({"acquire": ["shed"], "read": ["hang"]}))
    limited, began = via.limit(client, "r", account().url, timeout_ms=200), time.monotonic()
    chat = {"model": "m", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 9000}
    request = limited.start_send("/v1/chat/completions", chat)
    assert client.try_acquire("other") is None
    with pytest.raises(Failure) as failure:
        request.result()
    assert kind_of(failure.value) == "Blocked"
    assert time.monotonic() - began < bound(2.2)


@pytest.mark.integrations("proxy")
def test_the_request_limit_of_an_api_key_is_no_outage(via, auth_node, account):
    with closing(Admin(auth_node.url, auth_node.admin_key)) as admin:
        name = admin.create(slots=100)
    key = auth_node.worker_key("one-a-second", requests_per_s=1)["key"]
    limited = via.limit(auth_node.url, name, account().url, on_unavailable="allow", timeout_ms=4000, api_key=key)
    # The load of so short a request needs no read of the resource.
    chat = {"model": "m", "max_tokens": 1, "messages": []}
    sent = 0
    for request in as_done([limited.start_send("/v1/chat/completions", chat) for _ in range(40)]):
        try:
            assert request.result().status == 200
            sent += 1
        except Failure as failure:
            assert (failure["status"], failure["code"]) == (429, "too-many-requests")
    assert 1 <= sent < 20
    assert limited.forwarded("held") == sent
