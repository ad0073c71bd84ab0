"""A lease from its acquire to its end: waiting, rejections, renewal and loss."""

import time
import uuid

import pytest
from driver.client import Client
from driver.scripted import Response
from driver.worker import CLIENTS, Callback, Failure
from virtual_clock import bound
from waiting import eventually

pytestmark = pytest.mark.simulated

TPM = {"kind": "rate", "quota": 10_000, "window_ms": 3_600_000}
PROXY_VARIABLES = dict.fromkeys(["HTTP_PROXY", "http_proxy", "ALL_PROXY"], "http://127.0.0.1:2")


def assert_is_released(lease):
    for call in (["check"], ["report", 1], ["extend"]):
        with pytest.raises(Failure, match=r"LeaseLost: .*was released") as raised:
            lease.call(*call)
        assert raised.value["state"] == "released"
    now = lease.read()
    assert (now["released"], now["expires_in_ms"], now["lost"], now.get("fencing_token")) == (True, 0, False, None)


def test_a_lease_is_held_in_its_block_and_released_after_it(client, node):
    name = node.create()
    with client.acquire(name, ttl_ms=30_000) as lease:
        assert node.stats(name)["held"] == 1
        assert (lease["resource"], lease["lane"], lease["charged"]) == (name, "default", {"slots": 1})
        assert lease["fencing_token"] > 0
        assert 0 < 30 - lease["expires_in_ms"] / 1000 < bound(1)
        assert [lease["degraded"], lease["lost"], lease["released"]] == [False] * 3
    assert node.stats(name)["held"] == 0
    assert_is_released(lease)


def test_a_lease_may_be_released_before_the_end_of_its_block(client, node):
    name = node.create()
    with client.acquire(name) as lease:
        for _ in range(2):
            lease.call("release")
            assert node.stats(name)["held"] == 0
            assert_is_released(lease)


def test_an_error_in_the_block_releases_the_lease_with_its_usage(client, node):
    name = node.create(limits={"tpm": TPM})
    lease = client.acquire(name, load=30)
    lease.call("report", 5)
    with pytest.raises(Failure, match="the work has failed"):
        lease.fail()
    stats = node.stats(name)
    assert (stats["held"], stats["limits"]["tpm"]["used"]) == (0, 5)


@pytest.mark.clients(*CLIENTS)
def test_reported_usage_replaces_the_load(client, node):
    name = node.create(limits={"tpm": TPM})
    with client.acquire(name, load=2000) as lease:
        lease.call("report", 500)
    assert node.charged(name) == {"tpm": 500}
    with client.acquire(name, load=30) as lease:
        assert lease["charged"] == {"tpm": 30}
    assert node.charged(name) == {"tpm": 530}


@pytest.mark.clients(*CLIENTS)
def test_a_load_may_have_dimensions(client, node):
    name = node.create(limits={cost: {**TPM, "cost": cost} for cost in ("input", "output")})
    with client.acquire(name, load={"input": 100, "output": 900}) as lease:
        lease.call("report", {"input": 90, "output": 10})
    assert node.charged(name) == {"input": 90, "output": 10}


def test_a_load_without_the_dimensions_of_its_resource_is_an_error(client, node):
    with pytest.raises(Failure, match=r"ConfigurationError: .*input_tokens"):
        client.acquire(node.create(limits={"tpm": {**TPM, "cost": "input_tokens"}}), load=5)


@pytest.mark.clients(*CLIENTS)
def test_a_waiter_learns_its_position_and_its_wait(client, node):
    name, on_wait = node.create(), Callback()
    with client.acquire(name):
        waiter = client.start_acquire(name, on_wait=on_wait)
        eventually("it waits", lambda: on_wait.calls)
        assert on_wait.calls[0][0]["position"] == 1
        time.sleep(0.2)
    with waiter.result() as lease:
        assert lease["waited_ms"] >= 200


@pytest.mark.clients(*CLIENTS)
def test_waiters_are_granted_by_priority_and_a_cancelled_one_leaves_the_queue(client, node):
    name = node.create()
    with client.acquire(name):
        low, high = (client.start_acquire(name, priority=priority) for priority in (7, 2))
        cancelled = client.start_acquire(name, cancellable=True)
        node.await_stats(name, queue_depth=3)
        cancelled.cancel()
        with pytest.raises(Failure, match="Cancelled"):
            cancelled.result()
        node.await_stats(name, queue_depth=2)
    with high.result():
        assert not low.is_done()
    low.result().leave()


@pytest.mark.clients(*CLIENTS)
def test_a_full_resource_rejects(client, node):
    name = node.create(queue={"max_waiting": 0})
    with client.acquire(name):
        with pytest.raises(Failure, match="Rejected") as raised:
            client.acquire(name, timeout_ms=0)
        assert (raised.value["code"], raised.value["violated"]) == ("limit-exceeded", ["slots"])
        assert 0 < raised.value["retry_after_ms"] <= 1000
        with pytest.raises(Failure, match="QueueFull"):
            client.acquire(name)


def test_try_acquire_returns_nothing_in_place_of_a_rejection(client, node):
    name = node.create()
    with client.try_acquire(name):
        assert client.try_acquire(name) is None
    assert client.try_acquire(name)


def test_try_acquire_gives_up_a_deferred_grant(worker, scripted):
    deferred = Response(202, {"id": "g.1", "resource": "r", "state": "waiting", "deferred": True})
    client = Client(worker, scripted.node({"acquire": [deferred]}))
    assert client.try_acquire("r") is None
    client.close()
    assert [request.path for request in scripted.requests] == ["/v1/resources/r/acquire", "/v1/leases/g.1/release"]


def test_a_wait_ends_at_its_timeout(worker, client, node):
    name, advice = node.create(), {"python": "longer timeout", "typescript": "Blocked by: slots"}[worker.language]
    with client.acquire(name):
        began = time.monotonic()
        with pytest.raises(Failure, match=f"WaitTimeout: .*{advice}"):
            client.acquire(name, timeout_ms=300)
        assert 0.3 <= time.monotonic() - began < bound(0.5)


def test_a_request_that_can_never_be_granted_fails_with_advice(worker, client, node):
    advice = {"python": "Split", "typescript": "at most 10000"}[worker.language]
    with pytest.raises(Failure, match=f"LoadTooLarge: .*{advice}"):
        client.acquire(node.create(limits={"tpm": TPM}), load=10_001)
    advice = {"python": r"resources\.put", "typescript": "No resource is named no-such"}[worker.language]
    with pytest.raises(Failure, match=f"NotFound: .*{advice}"):
        client.acquire("no-such")


@pytest.mark.parametrize(
    ("resource", "options", "message"),
    [
        ("a b", {}, "resource name"),
        ("..", {}, "resource name"),
        ([], {}, "(?i:invalid) pool"),
        (["a", "a"], {}, "(?i:invalid) pool"),
        ([f"r{n}" for n in range(17)], {}, "(?i:invalid) pool"),
        (["a", "b c"], {}, "(?i:invalid) resource name"),
        ("r", {"load": 1.5}, r"load( is)? 1\.5"),
        ("r", {"load": {"Input": 1}}, "dimension 'Input'"),
        ("r", {"priority": 10}, "priority( is)? 10"),
        ("r", {"metadata": {"a": 1}}, "metadata"),
        ("r", {"idempotency_key": "a\r\nb"}, "idempotency(_k|K)ey"),
        ("r", {"on_unavailable": {"local": 2}}, "fraction"),
        *(("r", {"lane": lane}, "(?i:invalid) lane") for lane in ("", "\ud800", "x" * 129, 7.5)),
    ],
)
def test_an_invalid_argument_is_named_before_anything_is_sent(worker, scripted, resource, options, message):
    with pytest.raises(Failure, match=f"ConfigurationError: .*{message}"):
        Client(worker, scripted.node({})).acquire(resource, **options)
    assert scripted.requests == []


def test_acquires_with_the_same_key_share_a_lease(client, node):
    name, key = node.create(slots=2), uuid.uuid4().hex
    with client.acquire(name, idempotency_key=key) as first, client.acquire(name, idempotency_key=key) as second:
        assert first["id"] == second["id"]
    with pytest.raises(Failure, match="LeaseLost"):
        client.acquire(name, idempotency_key=key)


def test_holders_and_waiters_are_listed(client, node):
    def listed(*state):
        return [(each["state"], each["metadata"]["who"]) for each in client.call("resources.leases", name, *state)]

    name = node.create()
    with client.acquire(name, metadata={"who": "José"}) as lease:
        waiter = client.start_acquire(name, metadata={"who": "second"})
        node.await_stats(name, queue_depth=1)
        assert listed() == [("held", "José"), ("waiting", "second")]
        assert listed("waiting") == [("waiting", "second")]
        assert [each["id"] for each in client.call("resources.leases", name, "held")] == [lease["id"]]
    waiter.result().leave()
    assert listed() == []

    with pytest.raises(Failure, match=r"ConfigurationError: .*'?held'? or '?waiting"):
        listed("gone")
    with pytest.raises(Failure, match="NotFound"):
        client.call("resources.leases", "no-such")


@pytest.mark.clients(*CLIENTS)
@pytest.mark.parametrize("ttl", [3, 12], ids=["short", "long"])  # The packages start the timers of a long one late.
def test_heartbeats_keep_a_lease_beyond_its_ttl(worker, client, node, ttl):
    name = node.create()
    with client.acquire(name, ttl_ms=1000 * ttl) as lease:
        time.sleep(1.5 * ttl)
        lease.call("check")
        assert node.stats(name)["held"] == 1
    assert (node.stats(name)["held"], worker.warnings) == (0, [])


def test_an_extension_replaces_the_ttl(client, node):
    def expires_in_ms():
        [held] = client.call("resources.leases", name)
        return held["expires_in_ms"]

    name = node.create()
    with client.acquire(name, ttl_ms=5000) as lease:
        lease.call("extend", "1m")
        assert 50_000 < lease.read()["expires_in_ms"] < 60_000
        assert expires_in_ms() > 40_000

        lease.call("extend", "2s")
        time.sleep(3)
        lease.call("check")
        assert 0 < expires_in_ms() <= 2000
        with pytest.raises(Failure, match=r"ConfigurationError: .*ttl"):
            lease.call("extend", 0)


def test_a_capped_ttl_is_logged_once(worker, client, node):
    with client.acquire(node.create(), ttl_ms="15m"):
        assert worker.warnings == []
    for name in (node.create(), node.create()):
        with client.acquire(name, ttl_ms="2h") as lease:
            lease.call("extend")
    [warning] = worker.warnings
    assert "lease.max_ttl_ms" in warning


@pytest.mark.clients(*CLIENTS)
def test_a_lease_is_lost_before_the_server_grants_its_slot_again(worker, client, node, gateway):
    name = node.create()
    gateway.intercept = lambda request: "hang" if request.kind == "extend" else None
    advice = "longer ttl" if worker.language == "python" else ""
    lease = Client(worker, gateway.url).acquire(name, ttl_ms=1000)
    with lease, client.acquire(name), pytest.raises(Failure, match=f"LeaseLost: .*{advice}"):
        lease.call("check")


def test_a_lease_is_lost_if_its_node_dies(worker, own_node, own_process):
    with Client(worker, own_node.url, retry_timeout_ms=1500).acquire(own_node.create(), ttl_ms=1000) as lease:
        own_process.kill()
        eventually("the loss is signalled", lambda: lease.read()["lost"])
        assert (lease.read()["expires_in_ms"], lease.read().get("fencing_token")) == (0, None)
        with pytest.raises(Failure, match="LeaseLost"):
            lease.call("check")
        # TypeScript's `report` throws only after the release.
        if worker.language == "python":
            with pytest.raises(Failure, match=r"LeaseLost: .*longer ttl"):
                lease.call("report", 1)


@pytest.mark.parametrize("cause", ["expired", "deleted"])
def test_a_loss_is_logged_once(worker, node, gateway, cause):
    name = node.create()
    with Client(worker, gateway.url, retry_timeout_ms=1000).acquire(name, ttl_ms=1500) as lease:
        if cause == "deleted":
            node.request("DELETE", f"/resources/{name.replace('/', '%2F')}")
        else:
            gateway.intercept = lambda request: "hang" if request.kind == "extend" else None
            node.await_stats(name, held=0)
        eventually("the loss is signalled", lambda: lease.read()["lost"])
        assert "fencing_token" not in lease.read()
    [warning] = worker.warnings
    assert "lost" in warning


@pytest.mark.clients(*CLIENTS)
def test_a_holder_and_a_waiter_outlast_a_restart_of_their_node(worker, own_node, own_process):
    client, name = Client(worker, own_node.url), own_node.create()
    with client.acquire(name, ttl_ms=30_000) as first:
        waiter = client.start_acquire(name)
        own_node.await_stats(name, queue_depth=1)
        own_process.kill()
        own_process.start()
        first.call("check")
    eventually("the release frees the slot, long before the TTL would", waiter.is_done, bound(10))
    with waiter.result() as second:
        assert second["fencing_token"] > first["fencing_token"]


@pytest.mark.parametrize(("method", "options"), [("try_acquire", {}), ("acquire", {"retry_timeout_ms": 1000})])
def test_a_short_retry_timeout_also_bounds_the_wait_for_a_hung_node(worker, scripted, method, options):
    client = Client(worker, scripted.node(lambda _: "hang"))
    began = time.monotonic()
    with pytest.raises(Failure, match="Unavailable"):
        getattr(client, method)("r", **options)
    assert time.monotonic() - began < bound(1.5)


@pytest.mark.clients(*CLIENTS)
@pytest.mark.fresh(**PROXY_VARIABLES, NO_PROXY="", no_proxy="")
def test_the_proxy_variables_do_not_apply_to_nodes(worker, node):
    Client(worker, node.url, retry_timeout_ms=1000).acquire(node.create()).leave()
