"""When an outage begins and ends, and which resources it covers. overload.json has the cases of a single acquire."""

import time
from contextlib import closing

import pytest
from driver import DIRECTORY
from driver.admin import Admin
from driver.client import Client
from driver.crowd import Crowd, outcome_of, timed_outcome
from driver.scripted import always
from driver.worker import CLIENTS, PYTHON, Callback, Failure, as_done
from virtual_clock import bound
from waiting import eventually

from cluster import Cluster

pytestmark = pytest.mark.simulated

SLOT = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}
LONG_QUEUE = {"max_wait_ms": 600_000}
RPM = {"rpm": {"kind": "rate", "quota": 1, "window_ms": 60_000}}
CHAT = "/v1/chat/completions"
SLOW_LOOKUPS = DIRECTORY.parent / "typescript/build/test/conformance/slow-lookups.js"


def assert_opens_at_once(client, name):
    outcome, seconds = timed_outcome(client, name)
    assert (outcome, seconds < bound(0.3)) == ("degraded", True)


def start_waiting(client, name, **options):
    on_wait = Callback()
    acquire = client.start_acquire(name, on_wait=on_wait, **options)
    eventually("it is in the queue", lambda: on_wait.calls)
    return acquire


@pytest.mark.clients(*CLIENTS)
@pytest.mark.parametrize("reply", [None, "cut"], ids=["refused", "cut"])
def test_an_acquire_that_is_not_queued_fails_after_the_retry_timeout(worker, scripted, reply):
    client = Client(worker, scripted.node(always(reply)) if reply else scripted.down(), retry_timeout_ms=1000)
    outcome, seconds = timed_outcome(client, "r", timeout_ms=60_000)
    assert outcome == "Unavailable"
    assert 0.2 <= seconds < bound(7)


def test_a_call_has_its_own_retry_timeout(worker, scripted):
    client, began = Client(worker, scripted.down(), retry_timeout_ms=600_000), time.monotonic()
    for acquire in (client.acquire, client.try_acquire):
        with pytest.raises(Failure, match=r"Unavailable: .*(Cannot connect|refused)"):
            acquire("r", retry_timeout_ms=100)
    assert time.monotonic() - began < bound(1)

    with pytest.raises(Failure, match="Unavailable"):
        client.try_acquire("r", retry_timeout_ms=3000)
    assert time.monotonic() - began > 2.5, "it replaces the default of a try, which is 1 s"


@pytest.mark.integrations("httpx", "async-httpx", "fetch")
def test_an_integration_has_its_own_retry_timeout(via, scripted, account):
    client, began = Client(via.worker, scripted.down(), retry_timeout_ms=600_000), time.monotonic()
    assert via.limit(client, "r", account().url, retry_timeout_ms=100).status("/v1/models") == "Unavailable"
    assert time.monotonic() - began < bound(10)


def test_a_negative_retry_timeout_is_rejected(worker, scripted):
    with pytest.raises(Failure, match=r"ConfigurationError: .*retry(_timeout|TimeoutMs)"):
        Client(worker, scripted.down(), retry_timeout_ms=-1)


@pytest.mark.parametrize("has_gateway", [False, True])
def test_a_stopped_cluster_costs_one_wait_and_one_warning(worker, scripted, has_gateway):
    second = scripted.node(always("502 empty")) if has_gateway else scripted.down()
    client = Client(worker, f"{scripted.down()},{second}", on_unavailable="allow", retry_timeout_ms=1000)
    outcome, seconds = timed_outcome(client, "user:0")
    assert (outcome, seconds > 0.45) == ("degraded", True)
    for name in ("user:1", "user:2"):
        assert_opens_at_once(client, name)
    assert len(worker.warnings) == 1


def test_a_hung_cluster_is_an_outage_of_all_names_until_a_node_responds(worker, own_node, own_process):
    client = Client(worker, own_node.url, on_unavailable="allow")
    client.call("resources.put", "r", SLOT)
    own_process.suspend()
    assert timed_outcome(client, "user:0")[0] == "degraded"
    for name in ("user:1", "r"):
        assert_opens_at_once(client, name)
    if worker.name in PYTHON:  # TypeScript has no such method.
        began = time.monotonic()
        client.call("limits", "r")
        assert time.monotonic() - began < bound(0.3)
    own_process.resume()
    eventually("the limit applies again", lambda: timed_outcome(client, "r")[0] == "held", bound(4))


def test_tries_at_a_hung_cluster_stall_at_most_twice(worker, scripted):
    client, stalls = Client(worker, scripted.node(always("hang")), on_unavailable="allow"), 0
    for n in range(6):
        began = time.monotonic()
        client.try_acquire(f"user:{n}").leave()
        stalls += time.monotonic() - began > 0.45
    # The second try starts before the health check has timed out.
    assert stalls <= 2


def test_the_mode_opens_one_window_after_the_last_response_of_a_node_that_then_hangs(worker, scripted):
    script = always("hang")
    client = Client(worker, scripted.node(script), on_unavailable="allow")
    first = client.start_acquire("r", timeout_ms=60_000)
    time.sleep(0.5)
    script.clear()
    assert timed_outcome(client, "other", timeout_ms=0)[0] == "held"
    script |= always("hang")
    began = time.monotonic()
    assert outcome_of(first) == "degraded"
    assert 2.7 < time.monotonic() - began < bound(3.8)


@pytest.mark.parametrize("limits", [{}, {"limits": RPM}], ids=["unknown limits", "a load above the share"])
def test_an_acquire_that_the_fallback_cannot_grant_tries_the_nodes_in_an_outage_of_all(worker, scripted, limits):
    script = always("hang")
    client = Client(worker, scripted.node(script), on_unavailable={"local": 0.5, **limits})
    assert timed_outcome(client, "other")[0] == "Unavailable"
    script.clear()
    assert timed_outcome(client, "r")[0] == "held"


@pytest.mark.integrations("proxy")
def test_a_request_with_unknown_limits_tries_the_nodes_in_an_outage_of_all(via, scripted, account):
    url = scripted.node(lambda it: "429 queue-full" if (it.kind, it.resource) == ("acquire", "second") else "hang")
    limited = via.limit(url, "{model}", account().url, on_unavailable={"local": 0.5})
    for model, status, code in (("first", 503, "unavailable"), ("second", 429, "queue-full")):
        with pytest.raises(Failure) as failure:
            limited.send(CHAT, {"model": model})
        error = failure.value
        assert (error["status"], error["code"], error["headers"]["x-should-retry"]) == (status, code, "false")


@pytest.mark.integrations("proxy")
def test_a_node_that_waits_for_a_lost_region_keeps_the_proxys_other_resources_limited(via, scripted, account):
    def respond(request):
        if request.kind == "healthz":
            return "200 empty"
        return "503 no-quorum" if request.resource == "far" else "429 wait-timeout"

    limited = via.limit(scripted.node(respond), "{model}", account().url, on_unavailable="allow")
    assert limited.status(CHAT, {"model": "far"}) == 200
    with pytest.raises(Failure) as failure:
        limited.send(CHAT, {"model": "near"})
    error = failure.value
    assert (error["status"], error["code"], error["headers"]["x-should-retry"]) == (429, "wait-timeout", "false")


def test_a_lost_region_does_not_open_local_limits(worker, tmp_path):
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        client = Client(worker, cluster.url, on_unavailable="allow")
        for name in ("eu", "us"):
            client.call("resources.put", name, {**SLOT, "placement": name})
            client.acquire(name).leave()
        cluster.suspend(2)
        assert [timed_outcome(client, name)[0] for name in ("us", "eu", "us")] == ["degraded", "held", "degraded"]
        cluster.resume(2)
        client.close()


@pytest.mark.fresh(NODE_OPTIONS=f"--import={SLOW_LOOKUPS.as_uri()}")
@pytest.mark.clients("typescript")  # Python's test_bad_nodes.py slows its sockets down.
def test_slow_new_connections_do_not_turn_a_lost_region_into_an_outage_of_all_names(worker, scripted):
    address, _, port = scripted.node({"acquire": ["504 empty"], "read": ["200 held"]}).rpartition(":")
    client = Client(worker, f"{address}.localhost:{port}", on_unavailable="allow", retry_timeout_ms=60_000)
    client.call("resources.stats", "near")
    assert timed_outcome(client, "far")[0] == "degraded"
    assert "No node is reachable" not in "".join(worker.warnings)
    eventually("the node is checked", lambda: any(request.path == "/healthz" for request in scripted.requests))


def test_a_suspended_process_opens_no_outage_mode_at_a_slow_node(worker, scripted):
    script = {"acquire": ["hang"]}
    client = Client(worker, scripted.node(script), on_unavailable="allow", retry_timeout_ms=1000)
    acquire = client.start_acquire("r")
    for count in (1, 2, 3):
        eventually("an attempt is in flight", lambda count=count: len(scripted.received("acquire")) >= count)
        with worker.suspended():
            # Python extends an acquire's deadlines by at most 30 s in all.
            time.sleep(5 if worker.name in PYTHON else 60)
    script.clear()
    assert outcome_of(acquire) == "held"


@pytest.mark.clients(*CLIENTS)
def test_the_retry_timeout_does_not_count_a_suspension(worker, scripted):
    client, began = Client(worker, scripted.down(), retry_timeout_ms=1000), time.monotonic()
    acquire = client.start_acquire("r", timeout_ms=0)
    time.sleep(0.1)
    with worker.suspended():
        time.sleep(1.5)
    assert outcome_of(acquire) == "Unavailable"
    # The packages may give up a random pause before the end of the retry timeout.
    assert time.monotonic() - began > 1.5 + (0.75 if worker.name == "rust" else 0.5)


def test_a_waiter_fails_open_soon_after_its_node_has_hung(worker, own_node, own_process):
    client, name = Client(worker, own_node.url), own_node.create(queue=LONG_QUEUE)
    with client.acquire(name, ttl_ms=60_000):
        waiter = start_waiting(client, name, timeout_ms=60_000, on_unavailable="allow")
        began = time.monotonic()
        own_process.suspend()
        assert outcome_of(waiter) == "degraded"
        assert time.monotonic() - began < bound(6)
        own_process.resume()


@pytest.mark.integrations("proxy")
def test_an_outage_reaches_all_waiters_promptly(via, own_node, own_process, account):
    name = own_node.create(queue=LONG_QUEUE)
    own_node.request("POST", f"/resources/{name.replace('/', '%2F')}/acquire", {"ttl_ms": 600_000})
    limited = via.limit(own_node.url, name, account().url, on_unavailable="allow")
    waiters = [limited.start_send(CHAT, {"model": "m", "messages": []}) for _ in range(100)]
    own_node.await_stats(name, queue_depth=100)
    began = time.monotonic()
    own_process.suspend()
    assert {waiter.result().status for waiter in as_done(waiters)} == {200}
    # Most waiters would need 7 or 8 s to notice the outage themselves.
    assert time.monotonic() - began < bound(6)


@pytest.mark.clients("asyncio", "typescript")  # Threads share no polls while they have slots.
def test_waiters_that_share_their_polls_notice_a_group_that_cannot_commit(worker, scripted):
    def stall(request):
        deadline_ms = request.headers.get("ratequeue-deadline-ms")
        return f"after {int(deadline_ms) * 6 // 10}: 503 no-quorum" if deadline_ms else "hang"

    script = {"acquire": lambda request: f"after {request.body.get('hold_ms', 0)}: 202 waiting"}
    crowd = Crowd(Client(worker, scripted.node(script), on_unavailable="allow"), ["r"] * 300, timeout_ms=60_000)
    batches = lambda: scripted.received("acquire:batch")  # noqa: E731
    eventually(
        "a shared poll has no deadline", lambda: any("ratequeue-deadline-ms" not in it.headers for it in batches())
    )
    script["acquire"] = stall
    assert crowd.outcomes() == {"degraded"}


@pytest.mark.clients(*CLIENTS)
def test_a_waiter_keeps_its_position_when_the_leader_hangs(worker, tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start()
        with closing(Admin(cluster.urls[1])) as admin:
            admin.put("r", **SLOT, queue=LONG_QUEUE)
        with Client(worker, cluster.url).acquire("r", ttl_ms=60_000):
            waiter = start_waiting(Client(worker, cluster.url), "r", timeout_ms=300_000)
            # Its long poll is at the leader by then.
            time.sleep(1)
            cluster.suspend(cluster.await_leader("r"))
            # The server drops a silent waiter within 20 s.
            time.sleep(22)
            assert not waiter.is_done()
        eventually("the release frees the slot, before the TTL would", waiter.is_done, bound(30))
        assert outcome_of(waiter) == "held"


def test_leaving_a_block_waits_for_a_hung_node_for_seconds_only(worker, own_node, own_process):
    name = own_node.create()
    with Client(worker, own_node.url).acquire(name, ttl_ms=60_000):
        own_process.suspend()
        began = time.monotonic()
    assert time.monotonic() - began < bound(5)
    own_process.resume()
    own_node.await_stats(name, 20, held=0)


@pytest.mark.clients(*CLIENTS)
def test_a_lease_that_a_hung_node_grants_late_is_released(worker, own_node, own_process):
    name = own_node.create()
    own_process.suspend()
    with pytest.raises(Failure, match="Unavailable") as unavailable:
        Client(worker, own_node.url, retry_timeout_ms=10_000).acquire(name, timeout_ms=0, ttl_ms=60_000)
    assert unavailable.value["no_effect"] is False
    own_process.resume()
    # The node decides the earlier acquire first.
    assert timed_outcome(Client(worker, own_node.url), name, timeout_ms=10_000)[0] == "held"


def test_an_acquire_that_has_failed_open_keeps_no_lease_at_a_hung_node(worker, own_node, own_process):
    client, name = Client(worker, own_node.url, on_unavailable="allow"), own_node.create()
    own_process.suspend()
    with client.acquire(name, ttl_ms=60_000) as lease:
        assert lease["degraded"]
        own_process.resume()
        assert client.call("flush", timeout_ms=20_000)
        assert own_node.stats(name)["held"] == 0
