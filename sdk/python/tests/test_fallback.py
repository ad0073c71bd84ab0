"""A program reaches its fallback: RateQueue's own errors arrive as the SDK's errors."""

import asyncio
import pickle

import anthropic
import httpx
import httpx2
import openai
import pytest
from google import genai
from test_wrap import CHAT, PATH, PROMPT, SDKS, chat, close, done

import ratequeue

STAINLESS = {name: sdk for name, sdk in SDKS.items() if "gemini" not in name}
SLOT = {"slots": {"kind": "concurrency", "quota": 1}}


@pytest.fixture
def observed(scripted, ratequeue_node):
    """A client whose requests a gateway records."""
    with ratequeue.Client(scripted.gateway(ratequeue_node.url).url) as client:
        yield client


@pytest.mark.simulated
@pytest.mark.parametrize("name", STAINLESS)
@pytest.mark.parametrize("kind", [ratequeue.WaitTimeout, ratequeue.QueueFull, ratequeue.Paused, ratequeue.Rejected])
def test_a_blocked_request_is_the_sdks_rate_limit_error_and_is_not_retried(name, kind, setup, observed, scripted):
    s, sdk, package = setup(), SDKS[name], anthropic if "anthropic" in name else openai
    s.client.resources.put(s.name, {"limits": SLOT, "queue": {"max_waiting": 0 if kind is ratequeue.QueueFull else 1}})

    async def call():
        client = sdk.make(s.url).with_options(default_headers={"User-Agent": "a framework"})
        with pytest.raises(kind) as caught:
            await done(sdk.call(client, False))
        await close(client)
        return caught.value

    timeout = 0 if issubclass(kind, ratequeue.Rejected) else 0.01
    with s.client.acquire(s.name), ratequeue.install({s.url: s.name}, client=observed, timeout=timeout):
        if kind is ratequeue.Paused:
            s.client.resources.pause(s.name)
        error = asyncio.run(call())
    assert isinstance(error, package.RateLimitError)
    assert (error.status_code, error.message, error.request.method) == (429, str(error), "POST")
    assert error.code == error.response.headers["ratequeue-error"] == error.body.get("error", error.body)["code"]
    assert len(scripted.keys("acquire") | scripted.keys("cleanup")) == 1

    pickled = pickle.dumps(error)
    assert (type(pickle.loads(pickled)), pickle.loads(pickled).violated) == (kind, error.violated)
    assert b"mock" not in pickled


def test_a_budgets_error_is_no_rate_limit_error(setup, make):
    s, budget = setup(), make(limits={"calls": {"kind": "rate", "quota": 1, "window_ms": 3_600_000, "cost": "one"}})
    s.client.resources.patch(s.name, {"budgets": [budget]})
    with s.wrap(openai.OpenAI(api_key="mock", base_url=s.url)) as wrapped:
        chat(wrapped, False)
        with pytest.raises(ratequeue.Rejected) as caught:
            chat(wrapped, False)
    assert caught.value.budget == budget
    assert isinstance(caught.value, openai.OpenAIError)
    assert not isinstance(caught.value, openai.APIError)


def test_an_sdk_that_retries_every_exception_gets_a_final_response(setup, make):
    s, outer = setup(), make()
    s.client.resources.pause(s.name, 60)
    with s.install(timeout=0), ratequeue.wrap(httpx.Client(), outer, client=s.client) as http:
        response = http.post(s.url + PATH, json=CHAT, headers={"x-stainless-lang": "python"})
    assert (response.status_code, response.headers["x-should-retry"]) == (429, "false")
    assert ("retry-after" in response.headers, int(response.headers["ratequeue-retry-after"]) > 50) == (False, True)
    with pytest.raises(ratequeue.Paused):
        response.raise_for_status()
    # The outer layer has not taken that response for the provider's.
    s.client.acquire(outer, timeout=0).open().release()


@pytest.mark.simulated
@pytest.mark.parametrize("is_async", [False, True])
def test_googles_sdk_does_not_retry_a_timeout_under_install(is_async, setup, observed, scripted):
    s = setup()
    s.client.resources.pause(s.name)
    retries = {"attempts": 3, "initial_delay": 0.001, "jitter": 0.001}
    client = genai.Client(vertexai=False, api_key="mock", http_options={"base_url": s.url, "retry_options": retries})

    async def call():
        with pytest.raises(ratequeue.WaitTimeout):
            await done((client.aio if is_async else client).models.generate_content(model="m", contents=PROMPT))
        await client.aio.aclose()

    with client, ratequeue.install({s.url: s.name}, client=observed, timeout=0.01):
        asyncio.run(call())
    assert len(scripted.keys("acquire") | scripted.keys("cleanup")) == 1


@pytest.mark.simulated
def test_a_pool_does_not_retry_its_own_timeout(observed, scripted, make):
    members = {make(): openai.OpenAI(api_key=key, base_url="http://api.test") for key in "ab"}
    for name in members:
        observed.resources.pause(name)
    with (
        ratequeue.wrap_pool(members, client=observed, timeout=0.01) as pool,
        pytest.raises(ratequeue.WaitTimeout) as caught,
    ):
        chat(pool, False)
    assert isinstance(caught.value, openai.RateLimitError)
    assert len(scripted.keys("acquire") | scripted.keys("cleanup")) == 1


AZURE = {"azure_endpoint": "https://a.test", "api_version": "1"}
AWS = {"aws_region": "us-east-1", "aws_access_key": "a", "aws_secret_key": "s"}


@pytest.mark.parametrize(
    ("kind", "shared", "differences"),
    [
        (
            openai.OpenAI,
            {"api_key": "k"},
            {"api_key": "l", "base_url": "https://b.test", "project": "p", "default_headers": {"x": "1"}},
        ),
        (openai.AsyncOpenAI, {"api_key": "k"}, {"organization": "o", "default_query": {"x": "1"}}),
        (openai.AzureOpenAI, {**AZURE, "api_key": "k"}, {"azure_deployment": "d"}),
        (openai.AzureOpenAI, {**AZURE, "azure_ad_token_provider": str}, {"azure_ad_token_provider": repr}),
        (anthropic.Anthropic, {"api_key": "k"}, {"api_key": "l"}),
        (anthropic.Anthropic, {"auth_token": "t"}, {"auth_token": "u"}),
        (anthropic.AnthropicBedrock, AWS, {"aws_access_key": "b", "aws_region": "eu-west-1"}),
        (anthropic.AnthropicVertex, {"region": "global", "project_id": "p", "access_token": "t"}, {"project_id": "q"}),
    ],
)
def test_a_pool_needs_different_deployments(kind, shared, differences):
    http = (httpx2.AsyncClient if "Async" in kind.__name__ else httpx2.Client)(verify=False)
    first = kind(**shared, http_client=http)
    with pytest.raises(ratequeue.ConfigurationError, match="a and c have the same URL and credentials"):
        ratequeue.wrap_pool({"a": first, "c": kind(**shared, max_retries=0)})
    for name, value in differences.items():
        assert type(ratequeue.wrap_pool({"a": first, "b": kind(**{**shared, name: value}, http_client=http)})) is kind
