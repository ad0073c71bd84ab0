"""The resource of a request: by a function, by another address of its provider, and for an unknown model or route."""

import asyncio

import httpx
import pytest
import requests
from test_install import POSTS
from test_wrap import CHAT, ONE_CALL, PATH

import ratequeue
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.requests_adapter import RateQueueAdapter

HOUR = {"kind": "rate", "quota": 100_000, "window_ms": 3_600_001}
USAGE = {"usage": {"prompt_tokens": 1000, "completion_tokens": 100}}


@pytest.fixture
def http():
    """A client whose requests stay in memory, in ``http.sent``."""
    sent = []
    with httpx.Client(
        transport=httpx.MockTransport(lambda it: sent.append(it) or httpx.Response(200, json=USAGE))
    ) as http:
        http.sent = sent
        yield http


def used(client, name):
    return {limit: stats["used"] for limit, stats in client.stats(name)["limits"].items()}


@pytest.mark.parametrize("post", POSTS.values(), ids=POSTS)
def test_a_function_gets_the_request_and_its_model(post, setup):
    s, seen = setup(), []

    def choose(request, model):
        seen.append((request.method, str(request.url), model))
        return s.name.replace("/m", "/{model}") if model == "m" else None

    with ratequeue.install({s.url: choose}, client=s.client):
        assert [post(s.url + PATH, {**CHAT, "model": model})[0] for model in ("m", "free")] == [200, 200]
    assert seen == [("POST", s.url + PATH, "m"), ("POST", s.url + PATH, "free")]
    assert s.charged() == ONE_CALL


def test_a_function_chooses_by_method_and_may_name_the_lane(client, make, http):
    name = make(limits={"calls": HOUR})
    wrapped = ratequeue.wrap(http, lambda it, _: "test-{lane}" if it.method == "GET" else None, client=client)
    wrapped.post("https://api.test/")
    with pytest.raises(ratequeue.ConfigurationError, match="no lane"):
        wrapped.get("https://api.test/")
    with ratequeue.options(lane=name.removeprefix("test-")):
        wrapped.get("https://api.test/")
    assert (len(http.sent), used(client, name)) == (2, {"calls": 1})


@pytest.mark.parametrize("result", [lambda: "", lambda: False, lambda: ["a"], lambda: "a b", lambda: asyncio.sleep(0)])
def test_any_other_result_fails_the_request_unsent(result, client, http):
    with pytest.raises(ratequeue.ConfigurationError, match="expected"):
        ratequeue.wrap(http, lambda *_: result(), client=client).get("https://api.test/")
    assert http.sent == []


def test_a_function_that_raises_or_is_async_sends_nothing(client, http):
    async def choose(request, model):
        return "r"

    with pytest.raises(ratequeue.ConfigurationError, match="not async"):
        ratequeue.install({"https://api.test": choose})
    with pytest.raises(KeyError):
        ratequeue.wrap(http, lambda _, model: {}[model], client=client).get("https://api.test/")
    assert http.sent == []


@pytest.mark.parametrize("post", POSTS.values(), ids=POSTS)
def test_a_variable_that_is_set_after_install_takes_one_lease(post, setup, monkeypatch):
    s = setup()
    with ratequeue.install({"https://api.openai.com": s.name}, client=s.client):
        monkeypatch.setenv("OPENAI_BASE_URL", f"{s.url}/v1")
        assert post(s.url + PATH, CHAT)[0] == 200
        with ratequeue.install({s.url: None}):
            assert post(s.url + PATH, CHAT)[0] == 200
    assert s.charged() == ONE_CALL


def test_an_exemption_outlives_another_installation(client, make, http):
    name = make(limits={"calls": {**HOUR, "cost": "one"}})
    with ratequeue.install({"https://api.openai.com": name, "https://eu.api.openai.com": None}, client=client):
        ratequeue.install({"https://other.test": None}).uninstall()
        for host in ("eu", "us"):
            http.get(f"https://{host}.api.openai.com/v1/models")
    assert used(client, name) == {"calls": 1}


def test_a_stored_prompt_takes_a_lease_of_the_model_unknown(client, http):
    wrapped = ratequeue.wrap(http, "stored/{model}", client=client)
    with pytest.raises(ratequeue.NotFound, match="stored/unknown"):
        wrapped.post("https://api.openai.com/v1/responses", json={"prompt": {"id": "p"}})
    client.resources.put("stored/unknown", {"limits": {"tpm": HOUR}})
    wrapped.post("https://api.openai.com/v1/responses", json={"prompt": {"id": "p"}})
    assert (len(http.sent), used(client, "stored/unknown")) == (1, {"tpm": 1100})


def test_a_token_limit_of_a_template_selects_the_profile_from_the_first_request(client, http):
    limits = {"tpm": HOUR, "calls": {**HOUR, "cost": "one"}, "slots": {"kind": "concurrency", "quota": 1}}
    client.templates.put("switched", {"limits": limits}, match="switched/*")
    released = []
    wrapped = ratequeue.wrap(http, "switched/{model}", client=client, timeout=0, on_release=released.append)
    for _ in range(2):
        wrapped.post("https://api.mistral.ai/v1/conversations", json={"model": "m", "inputs": "Hi"})
        with pytest.raises(ratequeue.ConfigurationError, match="provider="):
            wrapped.post("https://api.test/generate", json={"model": "other"})
    assert used(client, "switched/m") == {"tpm": 2200, "calls": 2, "slots": 0}
    assert used(client, "switched/other") == {"tpm": 0, "calls": 0, "slots": 0}
    assert (len(http.sent), len(released)) == (2, 2)


def test_the_adapters_estimate_by_default(setup):
    s = setup()
    with httpx.Client(transport=RateQueueTransport(s.name, client=s.client)) as http, requests.Session() as session:
        session.mount(s.url, RateQueueAdapter(s.name, client=s.client))
        for each in (http, session):
            each.post(s.url + PATH, json=CHAT)
    assert s.charged() == {name: 2 * units for name, units in ONE_CALL.items()}
