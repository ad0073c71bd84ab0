"""Nodes of a newer or older version, and gateways that reject some requests."""

import json
import time
from dataclasses import replace

import pytest
from driver.client import Client
from driver.crowd import Crowd, leave_all, timed_outcome
from driver.scripted import Response, always, problem
from driver.worker import CLIENTS, PACKAGES, PYTHON, Failure
from virtual_clock import bound

pytestmark = [pytest.mark.simulated, pytest.mark.clients(*CLIENTS)]

TOKENS = {"tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000}}


@pytest.fixture
def client(worker, gateway):
    return Client(worker, gateway.url)


def with_new_fields(value):
    if isinstance(value, list):
        return [with_new_fields(item) for item in value]
    if not isinstance(value, dict):
        return value
    nested = {name: with_new_fields(item) for name, item in value.items()}
    return {**nested, "novel": {"a": [1]}} if {"id", "name", "kind", "code", "items"} & value.keys() else nested


def test_unknown_response_fields_are_ignored(worker, client, node, gateway):
    name, gateway.rewrite = node.create(), with_new_fields
    slots = client.call("resources.get", name)["limits"]["slots"]
    with client.acquire(name) as lease:
        assert timed_outcome(client, name, timeout_ms=0)[0] == "Rejected"
        if worker.name in PACKAGES:  # They return the JSON, and Rust its types.
            assert slots["novel"]
            lease.call("extend")
            assert [held["id"] for held in client.call("resources.leases", name, "held")] == [lease["id"]]
            assert client.call("resources.stats", name)["held"] == 1
    assert node.stats(name)["held"] == 0


@pytest.mark.clients(*PACKAGES)
@pytest.mark.parametrize(
    ("status", "kind"),
    [(400, "ConfigurationError"), (401, "AuthError"), (403, "AuthError"), (429, "Rejected"), (503, "Unavailable")],
)
def test_an_unknown_error_code_is_classified_by_status(worker, scripted, status, kind):
    url = scripted.node({"acquire": [problem(status, "novel", detail="The cause.", retry_after_ms=1500)]})
    with pytest.raises(Failure, match=r"The cause\.") as failure:
        Client(worker, url, retry_timeout_ms=1000).acquire("r", timeout_ms=0)
    assert (failure.value.kind, failure.value["code"]) == (kind, "novel")
    assert kind != "Rejected" or failure.value["retry_after_ms"] == 1500


def test_optional_fields_are_sent_only_when_set(worker, client, node, scripted):
    with client.acquire(node.create()) as lease:
        if worker.name in PYTHON:
            lease.call("feedback", observed={})
        if worker.name in PACKAGES:
            lease.call("extend")
            assert scripted.bodies("extend") == [{}]
    assert scripted.bodies("acquire")[0].keys() <= {"load", "wait_ms", "priority", "hold_ms"}
    assert scripted.bodies("release") == [{}]


@pytest.mark.clients("asyncio", "typescript", "rust")  # Threads do not batch these requests.
@pytest.mark.parametrize("rejection", ["404 not-found", "404 empty", "403 html", "405 html", "501 empty", "200 html"])
def test_a_missing_batch_route_is_tried_once(request, worker, client, node, scripted, gateway, rejection):
    if (worker.name, rejection) == ("rust", "200 html"):
        request.applymarker(pytest.mark.xfail(reason="Rust fails each acquire of the batch", strict=True))
    name = node.create(slots=40)
    gateway.intercept = lambda it: rejection if it.is_batch else None
    for _ in range(2):
        leases = [acquire.result() for acquire in Crowd(client, [name] * 40, timeout_ms=0).acquires]
        assert len({lease["id"] for lease in leases}) == 40
        leave_all(leases)
    counts = [len(scripted.received(kind)) for kind in ("acquire:batch", "acquire", "release:batch", "release")]
    assert (counts, node.stats(name)["held"]) == ([1, 80, 1, 80], 0)


def test_a_release_drops_feedback_that_the_node_rejects(worker, client, node, scripted, gateway):
    name = node.create(limits=TOKENS)
    gateway.intercept = lambda request: "400 bad-request" if "outcome" in request.body else None
    feedback = {"outcome": "throttled", "retry_after_ms": 9, "observed": {"tpm": {"remaining": 7}}}
    with client.acquire(name, load=100) as lease:
        lease.call("report", 3)
        lease.release_with(**feedback)
    # The packages first try without the observations alone.
    unobserved = [{"used": 3, "outcome": "throttled", "retry_after_ms": 9}] if worker.name in PACKAGES else []
    assert scripted.bodies("release") == [{"used": 3, **feedback}, *unobserved, {"used": 3}]
    assert node.charged(name) == {"tpm": 3}


def test_a_release_keeps_its_usage_while_a_feature_is_not_enabled(client, node, scripted, gateway):
    name, rejections = node.create(limits=TOKENS), ["503 feature-not-enabled"]
    gateway.intercept = lambda request: rejections.pop() if request.kind == "release" and rejections else None
    with client.acquire(name, load=100) as lease:
        lease.call("report", 40)
    assert (scripted.bodies("release"), node.charged(name)) == ([{"used": 40}] * 2, {"tpm": 40})


@pytest.mark.clients(*PACKAGES)
def test_the_local_fallback_ignores_an_unknown_kind_of_limit(request, worker, node, scripted, gateway):
    if worker.name == "typescript":
        request.applymarker(pytest.mark.xfail(reason="TypeScript then knows no limits at all", strict=True))
    name, client = node.create(), Client(worker, gateway.url, on_unavailable={"local": 1})
    gateway.rewrite = lambda it: (
        {**it, "limits": {**it["limits"], "month": {"kind": "novel"}}} if "limits" in it else it
    )
    client.acquire(name).leave()
    scripted.await_quiet()
    gateway.intercept = lambda _: "503 no-quorum"
    with client.acquire(name, retry_timeout_ms=100) as lease:
        assert (lease["degraded"], client.try_acquire(name)) == (True, None)
    assert sum("ignores limit month" in warning for warning in worker.warnings) == 1


@pytest.mark.clients(*PACKAGES)
def test_a_lease_of_another_resource_is_not_accepted(worker, client, node, gateway):
    gateway.rewrite = lambda lease: {**lease, "resource": "other"}
    with pytest.raises(Failure, match="a lease of 'other'" if worker.name in PYTHON else "is not a RateQueue node"):
        client.acquire(node.create())


def test_each_warning_of_a_node_is_reported_once(worker, client, node, gateway):
    name, gateway.rewrite = node.create(slots=2), lambda lease: {**lease, "warnings": ["first", "second"]}
    with client.acquire(name), client.acquire(name):
        assert [warning.split()[-1] for warning in worker.warnings] == ["first", "second"]


def test_a_deferred_grant_is_released_if_the_acquire_may_not_wait(worker, scripted):
    def defer(request):
        waiting = scripted.response("202 waiting", request)
        return replace(waiting, body={**waiting.body, "deferred": True})

    client = Client(worker, scripted.node({"acquire": defer}))
    with pytest.raises(Failure, match="Rejected") as failure:
        client.acquire("r", timeout_ms=0, idempotency_key="a")
    client.call("flush")
    assert failure.value["code"] == ("limit-exceeded" if worker.name == "rust" else None)
    assert [request.path for request in scripted.requests] == ["/v1/resources/r/acquire", "/v1/leases/g.1/release"]


def test_a_read_is_retried_after_the_delay_of_too_many_requests(client, node, scripted, gateway):
    rejections = [problem(429, "too-many-requests", retry_after_ms=400)]
    gateway.intercept = lambda _: rejections.pop() if rejections else None
    client.call("resources.get", node.create())
    first, second = scripted.requests
    assert second.at - first.at >= 0.4


def test_a_delay_beyond_the_retry_timeout_fails_a_read_at_once(worker, scripted):
    client = Client(worker, scripted.node(always(problem(429, "too-many-requests", retry_after_ms=2**64 - 1))))
    calls, began = [("resources.get", "r"), *[("events", 1)] * (worker.name == "rust")], time.monotonic()
    for call in calls:
        with pytest.raises(Failure) as failure:
            client.call(*call)
        assert failure.value["code"] == "too-many-requests"
    assert (len(scripted.requests), time.monotonic() - began < bound(1)) == (len(calls), True)


@pytest.mark.clients("rust")  # The packages do not parse a resource.
def test_a_resource_without_a_required_field_is_an_error(client, node, gateway):
    gateway.rewrite = lambda view: {name: value for name, value in view.items() if name != "version"}
    with pytest.raises(Failure, match=r"(?s)does not respond like a RateQueue node.*version"):
        client.call("resources.get", node.create())


@pytest.mark.clients("rust")  # The packages read no events.
def test_events_of_unknown_kinds_are_returned_and_other_unknown_messages_are_skipped(worker, scripted):
    def event(kind):
        data = {"kind": kind, "group": "g", "log_index": 1, "ordinal": 1, "at_ms": 1}
        return f"event: {kind}\ndata: {json.dumps(data)}\n\n"

    stream = "event: newer\ndata: {}\n\n" + event("new") + event("granted")
    events = Client(worker, scripted.node({"read": [Response(200, stream)]})).call("events", 2)
    assert [each["kind"] for each in events] == ["new", "granted"]
