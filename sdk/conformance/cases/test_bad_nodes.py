"""A client's choice among its nodes and connections, after some of them have failed."""

import time
from dataclasses import replace

import pytest
from driver.client import Client
from driver.crowd import Crowd, distinct, leave_all, timed_outcome
from driver.scripted import always
from driver.worker import CLIENTS, PACKAGES
from virtual_clock import bound
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.clients(*CLIENTS)]


def naming_the_leader(scripted, url, delay_ms=0):
    """Returns a function that grants acquires, with the header of a cluster whose leader is at `url()`."""

    def grant(request):
        scripted.pause(delay_ms)
        return replace(scripted.response("200 held", request), headers={"ratequeue-leader": url()})

    return grant


def granting_node(client, scripted):
    """Makes an acquire, and returns the name of the node that has granted it."""
    client.acquire("r").leave()
    return scripted.received("acquire")[-1].node


def test_a_silent_leader_is_avoided_until_it_is_ready(worker, scripted):
    # The leader ignores its first probe too.
    script = {**always("hang"), "healthz": ["hang", "503 empty"]}
    leader = scripted.node(script, "leader")
    follower = scripted.node({"acquire": naming_the_leader(scripted, lambda: leader)}, "follower")
    client = Client(worker, f"{leader},{follower}", retry_timeout_ms=2000)
    for _ in range(40):
        assert granting_node(client, scripted) == "follower"
        time.sleep(0.2)
    first, *probes = [request for request in scripted.requests if request.node == "leader"]
    assert first.kind == "acquire"
    assert {probe.kind for probe in probes} == {"healthz"}
    assert 2 <= sum(probe.path == "/readyz" for probe in probes) <= bound(8) / 2 + 1

    script.clear()
    eventually("the client returns", lambda: granting_node(client, scripted) == "leader", bound(5))


def test_a_client_returns_to_an_earlier_url_once_its_node_is_ready(worker, scripted):
    script = always("503 no-quorum")
    down, near = scripted.down(), scripted.node(script, "near")
    # The far node is the leader. It is slow, so its response arrives after that to a probe of the near node.
    far = scripted.node({"acquire": naming_the_leader(scripted, lambda: far, delay_ms=500)}, "far")
    client = Client(worker, f"{down},{near},{far}")

    def paths_at_near():
        assert granting_node(client, scripted) == "far"
        return [request.path for request in scripted.requests if request.node == "near"]

    eventually("it is probed twice", lambda: paths_at_near().count("/readyz") == 2, bound(45))
    assert paths_at_near() == ["/v1/resources/r/acquire", "/readyz", "/readyz"]
    script.clear()
    eventually("the client returns", lambda: granting_node(client, scripted) == "near", bound(30))


@pytest.mark.parametrize(("frozen_s", "attempts"), [(0, 1), (77, 0)])
def test_dead_idle_connections_cost_one_attempt_and_none_after_a_freeze(worker, scripted, frozen_s, attempts):
    dead = set()
    script = {"acquire": lambda request: "reset" if request.port in dead else "after 100: 200 held"}
    client = Client(worker, scripted.node(script))
    leases = [acquire.result() for acquire in Crowd(client, distinct(32)).acquires]
    dead |= {request.port for request in scripted.requests}
    with worker.suspended():
        time.sleep(frozen_s)
    client.acquire("r").leave()
    assert (len(dead), len(scripted.received("acquire"))) == (len(leases), len(leases) + attempts + 1)
    leave_all(leases)


@pytest.mark.clients(*PACKAGES)
@pytest.mark.parametrize(("silent_s", "is_reused"), [(0, True), (1.1, False)])
def test_a_timeout_closes_idle_connections_only_to_a_silent_node(worker, scripted, silent_s, is_reused):
    client = Client(worker, scripted.node({"acquire": ["hang"], "read": ["after 100: 200 held"]}))
    for read in [client.start_call("resources.stats", "r") for _ in range(8)]:
        read.result()
    time.sleep(silent_s)
    assert timed_outcome(client, "r", timeout_ms=0, retry_timeout_ms=100)[0] == "Unavailable"
    client.call("resources.stats", "r")
    *earlier, last = [read.port for read in scripted.received("read")]
    assert (last in earlier) == is_reused
