"""The charge that remains after a request, in cases that a row of wire.json cannot express."""

import pytest
from driver.chats import (
    ANTHROPIC,
    CHAT,
    CLOSED_PORT,
    FORM_TYPE,
    OPENAI,
    chat,
    encoded,
    form,
    message_start,
    open_stream,
    reply,
    text,
    usage,
)
from driver.client import Client
from driver.limited import LIBRARIES
from driver.meters import COUNTERS, await_remaining, by_model, idle_stats, of_limits, per_day, per_minute
from driver.worker import Failure
from waiting import eventually

pytestmark = pytest.mark.simulated

TOKENS = reply({"usage": {"input_tokens": 30, "output_tokens": 70}})
TRANSCRIPTIONS = "/v1/audio/transcriptions"
FROM_SDK = {"user-agent": "OpenAI/Python 2"}
"""The header that selects OpenAI's profile for any route."""


@pytest.mark.integrations(*LIBRARIES, "requests")
@pytest.mark.parametrize(("load", "after_500"), [(None, 10), (700, 700), ({"input": 300, "output": 400}, 300)], ids=str)
def test_a_client_error_uses_no_tokens_and_a_server_error_only_the_input(via, node, account, load, after_500):
    name = node.create(limits={"leases": COUNTERS["leases"], "tokens": per_day(100_000)})
    provider = account(script=[{"status": status} for status in (400, 401, 403, 500)])
    http = via.limit(node.url, name, provider.url, **({"load": load} if load else {}))
    assert [http.status(OPENAI, CHAT) for _ in range(3)] == [400, 401, 403]
    assert node.charged(name) == {"leases": 3, "tokens": 0}
    assert http.status(OPENAI, CHAT) == 500
    assert node.charged(name) == {"leases": 4, "tokens": after_500}


@pytest.mark.parametrize(("received", "charged"), [(2000, 2000), (10, 200)])
def test_a_stopped_stream_is_charged_its_text_or_at_least_its_estimate(via, node, account, received, charged):
    name = node.create(limits=COUNTERS)
    response = via.limit(node.url, name, account(script=[open_stream(text(received))]).url).send(OPENAI, chat())
    assert response.read(until="\n\n").decode() == encoded(text(received))
    assert node.stats(name)["held"] == 1
    response.close()
    assert node.charged(name) == {"leases": 1, "input": 10, "output": charged}


@pytest.mark.integrations("httpx", "async-httpx", "requests")
@pytest.mark.parametrize(
    "provided", [reply({}, 400), reply({}, 429), reply({}, 500), open_stream(text(1))], ids=lambda it: str(it["status"])
)
def test_python_has_released_the_lease_when_close_returns(via, node, account, provided):
    name = node.create(limits=COUNTERS)
    via.limit(node.url, name, account(script=[provided]).url).send(OPENAI, CHAT).close()
    assert node.stats(name)["held"] == 0


@pytest.mark.parametrize("ending", ["close", "cut"])
def test_a_download_is_not_buffered_and_its_lease_ends_with_it(via, node, account, ending):
    download = {"status": 200, "chunks": [{"text": "first"}], "end": "hang" if ending == "close" else "cut"}
    name = node.create()
    response = via.limit(node.url, name, account(script=[download]).url).send("/file")
    if ending == "close":
        assert (response.read(until="first"), node.stats(name)["held"]) == (b"first", 1)
        response.close()
    else:
        with pytest.raises(Failure, match="TransportError"):
            response.read()
    node.await_stats(name, held=0)


def test_input_far_above_the_estimate_is_charged_while_the_stream_is_open(via, node, account, gateway, scripted):
    name = node.create(limits={"itpm": per_minute(30_000, "input")})
    start = message_start(4, cache_creation_input_tokens=4996)
    script = [open_stream(start, headers={"anthropic-ratelimit-input-tokens-remaining": "20000"}), open_stream(start)]
    http = via.limit(gateway.url, name, account(script=script).url)

    # Both prompts miss the cache. The first response has a header that already includes its 5,000 tokens.
    responses = []
    for remaining in (20_000, 15_000):
        responses.append(http.send(ANTHROPIC, chat(5000, max_tokens=500, cache_control={"type": "ephemeral"})))
        responses[-1].read(until="\n\n")
        await_remaining(node, name, itpm=remaining)
        assert node.stats(name)["held"] == len(responses)
    assert [body["load"]["input"] for body in scripted.bodies("acquire")] == [500, 500]
    for response in responses:
        response.close()
    assert of_limits(idle_stats(node, name), "remaining") == {"itpm": 15_000}


def test_a_stream_that_is_stopped_after_its_input_keeps_the_estimated_output(via, node, account):
    name = node.create(limits=COUNTERS)
    http = via.limit(node.url, name, account(script=[open_stream(message_start(9000, output_tokens=1))]).url)
    response = http.send(ANTHROPIC, CHAT)
    # The other integrations read ahead of the program.
    if via.name == "httpx":
        response.read(until="\n\n")
    eventually("the input is charged", lambda: node.stats(name)["limits"]["input"]["used"] == 9000)
    response.close()
    assert node.charged(name) == {"leases": 1, "input": 9000, "output": 200}


@pytest.mark.integrations(*LIBRARIES, "requests", "proxy")
def test_a_malformed_response_keeps_the_estimate_and_warns_once(via, node, account):
    name, bodies = node.create(limits=COUNTERS), ["<html>", {"usage": "none"}, usage(-1, 2**70)]
    http = via.limit(node.url, name, account(script=[reply(body) for body in bodies]).url)
    assert http.send(OPENAI, CHAT).read() == b"<html>"
    assert [http.status(OPENAI, CHAT) for _ in range(2)] == [200, 200]
    assert node.charged(name) == {"leases": 3, "input": 30, "output": 600}
    assert ["has no usage" in warning for warning in http.settled_warnings()] == [True]


def test_the_usage_of_endpoints_without_an_estimate_is_charged(via, node, account, gateway, scripted):
    name = node.create(limits=COUNTERS)
    http = via.limit(gateway.url, name, account(script=[TOKENS] * 4).url)
    assert http.status(TRANSCRIPTIONS, form(), headers=FORM_TYPE | FROM_SDK) == 200
    assert http.status("/v1/images/generations", {"model": "m", "prompt": "A cat"}, headers=FROM_SDK) == 200
    # These responses repeat the usage of an earlier request.
    assert http.status("/v1/responses/r/cancel", CHAT, headers=FROM_SDK) == 200
    assert http.status("/v1/responses/r", headers=FROM_SDK) == 200
    assert node.charged(name) == {"leases": 4, "input": 60, "output": 140}
    assert [request.body["load"] for request in scripted.received("acquire")] == [{}] * 4


@pytest.mark.integrations(*LIBRARIES)
def test_a_given_load_outside_generation_is_not_replaced_by_tokens(via, node, account):
    name = node.create(limits={"images": per_day(100)})
    http = via.limit(node.url, name, account(script=[TOKENS]).url, provider="openai", load=4)
    assert http.status("/v1/images/generations", {"model": "m", "prompt": "A cat", "n": 4}) == 200
    assert node.charged(name) == {"images": 4}


def test_requests_that_generate_nothing_use_no_tokens(via, node, account):
    name = node.create(limits=COUNTERS)
    http = via.limit(node.url, name, account().url)
    assert http.status("/v1/models", headers=FROM_SDK) == 200
    assert http.status("/v1/files", form(), headers=FORM_TYPE | FROM_SDK) == 200
    assert node.charged(name) == {"leases": 2, "input": 0, "output": 0}


@pytest.mark.parametrize(
    ("model", "kind", "cause"),
    [
        ("missing", "NotFound", "does not exist|No resource is named"),
        ("no valid name!", "ConfigurationError", "resource name"),
    ],
)
def test_the_model_of_a_form_needs_a_resource(via, node, account, model, kind, cause):
    name, provider = node.create(limits=COUNTERS), account()
    http = via.limit(node.url, by_model(name), provider.url, provider="openai")
    with pytest.raises(Failure, match=f"{kind}: .*({cause})"):
        http.send(TRANSCRIPTIONS, form(model), headers=FORM_TYPE)
    assert provider.counts()["requests"] == 0


@pytest.mark.integrations(*LIBRARIES)
def test_the_local_fallback_is_debited_with_the_usage(via, account):
    fallback = {"local": 1, "limits": {"tokens": per_day(1000, "input")}}
    client = Client(via.worker, CLOSED_PORT, on_unavailable=fallback, retry_timeout_ms=100)
    http = via.limit(client, "r", account(script=[reply(usage(495, 0))] * 2).url, timeout_ms=0)
    assert [http.status(OPENAI, CHAT) for _ in range(2)] == [200, 200]
    assert client.try_acquire("r", load={"input": 11}) is None
    assert client.try_acquire("r", load={"input": 10}) is not None


@pytest.mark.integrations(*LIBRARIES)
def test_waiting_for_the_provider_does_not_count_as_an_abandoned_stream(via, node, account):
    # A package ends the lease of a stream that its program has not read for 30 s. These chunks arrive every 35 s.
    name = node.create(limits=COUNTERS)
    response = via.limit(node.url, name, account(latency_s=140).url).send(OPENAI, {**CHAT, "stream": True})
    assert response.read().count(b"abc") == 20
    assert node.charged(name) == {"leases": 1, "input": 10, "output": 20}
