"""A provider's 429s, which pause a resource, and its outages, which a request without a timeout does not wait for."""

import json
import time

import pytest
from driver.chats import ANTHROPIC, CHAT, OPENAI, encoded, reply, stream, usage
from driver.client import Client
from driver.deployments import Deployment, Pool
from driver.limited import LIBRARIES
from driver.meters import COUNTERS, await_remaining, idle_stats, per_minute
from driver.worker import Failure
from ratequeue import presets
from virtual_clock import bound

pytestmark = pytest.mark.simulated

RETRY_LATER = {"retry-after": "50"}
FROM_A_PROXY = {"ratequeue-error": "unavailable", "x-should-retry": "false"}
FAILED_RESPONSE = {"type": "response.failed", "response": {"error": {"code": "rate_limit_exceeded", "message": ""}}}


@pytest.mark.integrations(*LIBRARIES, "requests", "proxy")
@pytest.mark.parametrize("ending", ["read", "close"])
def test_only_a_rejection_that_waiting_can_end_pauses_the_resource(via, node, account, ending):
    errors = [
        {"error": {"code": "insufficient_quota"}},
        {"error": {"code": "rate_limit_exceeded", "message": "Request too large for m"}},
        {"error": {"code": "rate_limit_exceeded", "message": "Rate limit reached"}},
    ]
    name = node.create(**presets.openai(rpm=6000, tpm=900_000))
    http = via.limit(node.url, name, account(script=[reply(each, 429, RETRY_LATER) for each in errors], gzip=True).url)
    for error, cause in zip(errors, (None, None, "throttled"), strict=True):
        response = http.send(OPENAI, CHAT)
        assert (response.status, response.headers["retry-after"]) == (429, "50")
        # An SDK closes the response unread before it retries a stream.
        if ending == "close":
            response.close()
        else:
            assert json.loads(response.read()) == error
        paused = idle_stats(node, name).get("paused") or {}
        assert paused.get("cause") == cause
    assert 1000 < paused["remaining_ms"] <= 50_000


@pytest.mark.parametrize(
    ("path", "rejection"),
    [
        pytest.param(OPENAI, reply("<html>Too Many Requests</html>", 429), id="html"),
        pytest.param(OPENAI, reply([{"error": {"code": 429}}], 429, {"retry-after-ms": "0"}), id="no delay"),
        pytest.param(OPENAI, reply({"error": {"code": "server_is_overloaded"}}, 503), id="overloaded"),
        pytest.param("/v1/responses", stream(FAILED_RESPONSE), id="in a stream"),
    ],
)
def test_a_rejection_without_a_delay_pauses_the_resource_and_uses_no_tokens(via, node, account, path, rejection):
    name = node.create(limits=COUNTERS)
    http = via.limit(node.url, name, account(script=[rejection]).url, timeout_ms=30_000)
    start = time.monotonic()
    assert http.status(path, CHAT) == rejection["status"]
    assert node.charged(name) == {"leases": 1, "input": 0, "output": 0}
    assert http.status(path, CHAT) == 200
    assert time.monotonic() - start >= 0.5


@pytest.mark.parametrize(
    ("path", "event"),
    [("/v1/responses", FAILED_RESPONSE), (ANTHROPIC, {"error": {"type": "overloaded_error"}})],
    ids=["rate limit", "overload"],
)
def test_a_rejection_inside_a_stream_pauses_the_resource(via, node, account, path, event):
    name = node.create(limits=COUNTERS)
    response = via.limit(node.url, name, account(script=[stream(event, headers=RETRY_LATER)]).url).send(path, CHAT)
    assert response.read().decode() == encoded(event)
    assert node.charged(name) == {"leases": 1, "input": 0, "output": 0}
    assert node.stats(name)["paused"]["cause"] == "throttled"


def test_a_rejection_pauses_the_resource_although_its_headers_name_a_removed_limit(via, node, account):
    headers = {"x-ratelimit-remaining-requests": "7", **RETRY_LATER}
    name = node.create(limits={"old": per_minute(100, "one")})
    provider = account(script=[reply(usage(10, 20), status, each) for status, each in ((200, {}), (429, headers))])
    http = via.limit(node.url, name, provider.url)
    assert http.status(OPENAI, CHAT) == 200
    node.await_stats(name, held=0)

    node.put(name, limits={"new": per_minute(100, "one")})
    assert http.status(OPENAI, CHAT) == 429
    assert idle_stats(node, name)["paused"]["cause"] == "throttled"

    # Only TypeScript then reads the limits again at once.
    if via.name == "fetch":
        assert ["rejected the feedback" in warning for warning in via.worker.warnings] == [True]
        Client(via.worker, node.url).call("resources.resume", name)
        provider.reset(script=[reply(usage(10, 20), headers=headers)])
        assert http.status(OPENAI, CHAT) == 200
        await_remaining(node, name, new=7)


@pytest.mark.parametrize("window", [{"period": "day"}, {"window_ms": 86_400_000}], ids=str)
def test_geminis_daily_rejection_empties_the_daily_limit_without_a_pause(via, node, account, window):
    preset = presets.gemini(rpm=600)
    preset["limits"]["rpd"] = {"kind": "rate", "quota": 100, "cost": "one", **window}
    details = [{"violations": [{"quotaId": "GenerateRequestsPerDayPerProjectPerModel"}]}, {"retryDelay": "51s"}]
    name, provider = node.create(**preset), account(script=[reply({"error": {"code": 429, "details": details}}, 429)])
    http = via.limit(node.url, name, provider.url, timeout_ms=0)
    assert http.status("/v1beta/models/m:generateContent", {"contents": "Hi"}) == 429

    stats = idle_stats(node, name)
    assert (stats["limits"]["rpd"]["remaining"], stats.get("paused")) == (0, None)
    with pytest.raises(Failure, match=r"\brpd\b") as raised:
        http.send("/v1beta/models/m:generateContent", {"contents": "Hi"})
    assert raised.value["code"] == "limit-exceeded"


def test_only_a_request_without_a_timeout_tries_in_an_outage(via, node, account, gateway, scripted):
    name, provider = node.create(), account()
    for options in ({}, {"timeout_ms": 0}, {"timeout_ms": 5000}):
        assert via.limit(gateway.url, name, provider.url, **options).status(OPENAI, CHAT) == 200
        node.await_stats(name, held=0)
    assert [body.get("try_in_outage") for body in scripted.bodies("acquire")] == [True, None, None]


@pytest.mark.integrations(*LIBRARIES)
def test_neither_an_enclosing_timeout_nor_a_plain_acquire_tries_in_an_outage(via, node, account, gateway, scripted):
    name, client = node.create(), Client(via.worker, gateway.url)
    assert via.limit(client, name, account().url).status(OPENAI, CHAT, enclosing={"timeout_ms": 600_000}) == 200
    client.acquire(name).leave()
    assert [body.get("try_in_outage") for body in scripted.bodies("acquire")] == [None, None]


def test_only_a_pools_request_without_a_timeout_tries_in_an_outage(worker, node, account, gateway, scripted):
    client, provider = Client(worker, gateway.url), account()
    deployments = [Deployment(node.create(), provider, f"{provider.url}/{path}") for path in "ab"]
    assert Pool(client, deployments).chat(timeout_ms=5000) == 200
    assert Pool(client, deployments, timeout_ms=5000).chat() == 200
    assert Pool(client, deployments).chat(enclosing={"timeout_ms": 600_000}) == 200
    # The first timeout is the SDK's own, which does not count.
    assert [body.get("try_in_outage") for body in scripted.bodies("acquire")] == [True, None, None]


@pytest.mark.parametrize(
    ("response", "outcome", "overloaded"),
    [
        pytest.param(reply({}), "ok", None, id="200"),
        pytest.param(reply({}, 500), "failed", None, id="500"),
        pytest.param(reply({}, 503), "failed", True, id="503"),
        pytest.param(reply({}, 529), "failed", True, id="529"),
        pytest.param(reply({}, 503, FROM_A_PROXY), "failed", None, id="503 of a proxy"),
    ],
)
def test_a_release_states_its_outcome_and_the_providers_overload(
    via, node, account, gateway, scripted, response, outcome, overloaded
):
    name = node.create()
    http = via.limit(gateway.url, name, account(script=[response]).url)
    http.status("/geocode")
    node.await_stats(name, held=0)
    [release] = scripted.received("release")
    assert (release.body["outcome"], release.body.get("overloaded")) == (outcome, overloaded)
    assert http.settled_warnings() == []


@pytest.mark.parametrize("outcomes", [[], ["ok"], ["ok", "failed"]], ids=str)
def test_a_plain_lease_states_only_the_last_outcome_that_it_was_given(worker, node, gateway, scripted, outcomes):
    lease = Client(worker, gateway.url).acquire(node.create())
    for outcome in outcomes[:-1]:
        lease.call("feedback", outcome=outcome)
    if outcomes:
        lease.release_with(outcome=outcomes[-1])
    else:
        lease.leave()
    [release] = scripted.received("release")
    assert (release.body.get("outcome"), release.body.get("overloaded")) == ((outcomes or [None])[-1], None)


def test_in_an_outage_only_a_request_with_a_timeout_waits(via, node, account):
    name = node.create(**presets.anthropic())
    provider = account(script=[reply("overloaded", 529, RETRY_LATER)] * 12)
    http, patient = (via.limit(node.url, name, provider.url, **each) for each in ({}, {"timeout_ms": 600_000}))
    start = time.monotonic()
    assert http.status(ANTHROPIC, CHAT) == 529
    assert idle_stats(node, name)["paused"]["cause"] == "throttled"

    waiter = patient.start_send(ANTHROPIC, CHAT)
    node.await_stats(name, queue_depth=1)
    for _ in range(11):
        response = http.send(ANTHROPIC, CHAT)
        assert (response.status, response.read()) == (529, b"overloaded")
    assert time.monotonic() - start < bound(20)
    assert idle_stats(node, name)["queue_depth"] == 1
    with pytest.raises(Failure) as raised:
        via.limit(node.url, name, provider.url, timeout_ms=100).send(ANTHROPIC, CHAT)
    assert raised.value["code"] == "wait-timeout"

    # The first success ends the outage.
    assert http.status(ANTHROPIC, CHAT) == 200
    recovered = time.monotonic()
    assert waiter.result().status == 200
    assert time.monotonic() - recovered < bound(5)


def test_after_a_429_a_request_without_a_timeout_waits_too(via, node, account):
    name = node.create(limits=COUNTERS)
    http = via.limit(node.url, name, account(script=[reply({}, 429, RETRY_LATER)]).url)
    assert http.status(ANTHROPIC, CHAT) == 429
    assert idle_stats(node, name)["paused"]["cause"] == "throttled"

    waiter = http.start_send(ANTHROPIC, CHAT, cancellable=True)
    node.await_stats(name, queue_depth=1)
    # In an outage, the request would pass within a second.
    time.sleep(1.5)
    assert node.stats(name)["queue_depth"] == 1
    waiter.cancel()
