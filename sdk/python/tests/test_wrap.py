"""``wrap`` and ``options`` with the real SDKs and HTTP libraries, a real node and the mock provider.

``test_examples.py`` runs this file again with the previous major version of each SDK.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import pickle
import threading
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any, Callable

import anthropic
import httpx
import httpx2
import openai
import pytest
import requests
from cluster import nowhere
from driver.scripted import Request, Scripted
from google import genai
from requests.adapters import HTTPAdapter
from setups import NewSetup, Setup
from urllib3.util import Retry
from waiting import eventually

import ratequeue
from ratequeue import _usage
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.requests_adapter import RateQueueAdapter
from ratequeue.testing import Node

PROMPT = "abcd" * 10
MESSAGES = [{"role": "user", "content": PROMPT}]
CHAT = {"model": "m", "messages": MESSAGES, "max_tokens": 100}
PATH = "/v1/chat/completions"
BUSY = {"status": 503, "headers": {"retry-after-ms": "1"}}
ONE_CALL = {"requests": 1, "input": 10, "output": 20}


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def close(client: Any) -> None:
    await done((getattr(client, "aclose", None) or client.close)())


async def drain(stream: Any) -> list[Any]:
    return [part async for part in stream] if hasattr(stream, "__aiter__") else list(stream)


@dataclass
class Sdk:
    """Drives a blocking or async SDK client through one interface."""

    make: Callable[[str], Any]
    call: Callable[[Any, bool], Any]
    error: Any = Exception

    def run(self, setup: Setup, test: Callable[[Any, Any], Any], **options: Any) -> None:
        async def run() -> None:
            original = self.make(setup.url)
            async with AsyncExitStack() as stack:
                wrapped = setup.wrap(original, **options)
                for each in (original, wrapped):
                    stack.push_async_callback(close, each)
                await test(wrapped, original)

        asyncio.run(run())


def chat(client: Any, stream: bool) -> Any:
    return client.chat.completions.create(**CHAT, stream=stream)


def message(client: Any, stream: bool) -> Any:
    return client.messages.create(**CHAT, stream=stream)


def generate(client: Any, stream: bool) -> Any:
    method = client.models.generate_content_stream if stream else client.models.generate_content
    return method(model="m", contents=PROMPT, config={"max_output_tokens": 100})


def gemini(url: str) -> Any:
    retries = {"attempts": 3, "initial_delay": 0.001, "jitter": 0.001}
    return genai.Client(vertexai=False, api_key="mock", http_options={"base_url": url, "retry_options": retries})


def gemini_async(url: str) -> Any:
    client = gemini(url)
    client.aio.owner = client  # The SDK closes its connections when the blocking client is dropped.
    return client.aio


def azure(kind: Any) -> Callable[[str], Any]:
    return lambda url: kind(api_key="mock", azure_endpoint=url, azure_deployment="m", api_version="1")


SDKS = {
    "openai": Sdk(lambda url: openai.OpenAI(api_key="mock", base_url=url), chat, openai.OpenAIError),
    "openai-async": Sdk(lambda url: openai.AsyncOpenAI(api_key="mock", base_url=url), chat, openai.OpenAIError),
    "azure": Sdk(azure(openai.AzureOpenAI), chat, openai.OpenAIError),
    "azure-async": Sdk(azure(openai.AsyncAzureOpenAI), chat, openai.OpenAIError),
    "anthropic": Sdk(lambda url: anthropic.Anthropic(api_key="mock", base_url=url), message, anthropic.AnthropicError),
    "anthropic-async": Sdk(
        lambda url: anthropic.AsyncAnthropic(api_key="mock", base_url=url), message, anthropic.AnthropicError
    ),
    "gemini": Sdk(gemini, generate),
    "gemini-async": Sdk(gemini_async, generate),
}
each_sdk = pytest.mark.parametrize("sdk", SDKS.values(), ids=SDKS)
HTTP = {"httpx": httpx.Client, "httpx2": httpx2.Client, "requests": requests.Session}
each_library = pytest.mark.parametrize("kind", HTTP.values(), ids=HTTP)


@each_sdk
def test_a_call_is_charged_its_usage_and_sent_unchanged(sdk: Sdk, setup: NewSetup) -> None:
    s = setup(gzip=True)

    async def test(wrapped: Any, original: Any) -> None:
        assert type(wrapped) is type(original)
        response = await done(sdk.call(wrapped, False))
        sent = s.account.counts()["last"]
        assert s.charged() == ONE_CALL
        assert _usage.used(response, 3000) == 30

        await done(sdk.call(original, False))
        assert s.charged() == ONE_CALL
        unlimited = s.account.counts()["last"]
        for request in (sent, unlimited):
            request["headers"].pop("idempotency-key", None)
            # Unwrapped, google-genai prefers aiohttp if it is installed, which omits this hop-by-hop header.
            request["headers"].pop("connection", None)
        assert sent == unlimited

    sdk.run(s, test)


@pytest.mark.simulated
@each_sdk
def test_a_stream_holds_its_lease_until_it_ends(sdk: Sdk, setup: NewSetup) -> None:
    s = setup(latency_s=0.1)

    async def test(wrapped: Any, _: Any) -> None:
        stream = await done(sdk.call(wrapped, True))
        await done(stream.__anext__() if hasattr(stream, "__anext__") else next(stream))
        assert (s.stats()["held"], s.stats()["limits"]["output"]["used"]) == (1, 100)
        assert await drain(stream)
        # The OpenAI streams have no usage, so their output is estimated from the text.
        assert s.charged() == ONE_CALL

    sdk.run(s, test)


@each_sdk
def test_each_retry_of_the_sdk_takes_a_lease(sdk: Sdk, setup: NewSetup) -> None:
    s = setup(script=[BUSY, BUSY])

    async def test(wrapped: Any, _: Any) -> None:
        await done(sdk.call(wrapped, False))
        assert s.account.counts()["requests"] == s.charged()["requests"] == 3

    sdk.run(s, test)


@pytest.mark.simulated
@each_sdk
def test_a_queue_timeout_reaches_the_application_once(sdk: Sdk, setup: NewSetup) -> None:
    s = setup(quota=1)
    attempts = []

    def load(request: Any) -> dict[str, int]:
        attempts.append(request.method)
        return {"input": 1}

    async def test(wrapped: Any, _: Any) -> None:
        await done(sdk.call(wrapped, False))
        with pytest.raises(ratequeue.WaitTimeout) as raised:
            await done(sdk.call(wrapped, False))
        assert isinstance(raised.value, sdk.error)
        assert type(pickle.loads(pickle.dumps(raised.value))) is ratequeue.WaitTimeout
        assert (attempts, s.account.counts()["requests"]) == (["POST"] * 2, 1)

    sdk.run(s, test, timeout=0.05, load=load)


@pytest.mark.simulated
def test_time_in_the_queue_is_not_part_of_the_http_timeout(setup: NewSetup) -> None:
    s = setup()
    s.client.resources.put(
        s.name, {"limits": {"requests": {"kind": "rate", "quota": 1, "window_ms": 1500, "cost": "one"}}}
    )
    with s.wrap(openai.OpenAI(api_key="mock", base_url=s.url, timeout=1, max_retries=0)) as client:
        assert client.timeout == 1
        assert all(chat(client, False).usage for _ in range(2))


@pytest.mark.simulated
def test_dropping_either_client_leaves_the_other_connected(setup: NewSetup) -> None:
    s = setup(latency_s=0.2)
    for keep in (0, 1):
        clients = [SDKS["openai"].make(s.url)]
        clients.append(s.wrap(clients[0]))
        with clients[keep] as client:
            stream = chat(client, True)
            clients.clear()
            gc.collect()
            assert len(list(stream)) == 5


def test_options_apply_inside_their_block(setup: NewSetup) -> None:
    s = setup()

    def lease_of(http: httpx.Client) -> Any:
        with http.stream("POST", s.url + PATH, json=CHAT):
            [lease] = s.client.leases(s.name)
        return lease["priority"], lease.get("metadata") or None

    with s.wrap(httpx.Client(), priority=7) as http:
        with ratequeue.options(priority=2), ratequeue.options(metadata={"tenant": "a"}):
            assert lease_of(http) == (2, {"tenant": "a"})
        assert lease_of(http) == (7, None)
    with pytest.raises(ratequeue.ConfigurationError, match="priority"), ratequeue.options(priority=10):
        pass


@each_library
def test_plain_http_has_a_load_of_one_for_each_redirect(kind: Any, setup: NewSetup) -> None:
    s = setup(script=[{"status": 307, "headers": {"location": "next"}}])
    s.client.resources.put(s.name, {"limits": {"units": {"kind": "rate", "quota": 9, "window_ms": 60_000}}})
    original = kind() if kind is requests.Session else kind(follow_redirects=True)
    original.headers["x-setting"] = "kept"
    with ratequeue.wrap(original, s.name, client=s.client) as http:
        assert type(http) is kind
        assert http.get(s.url + "/first").status_code == 200
        http.headers["x-setting"] = "changed"
    assert s.charged() == {"units": 2}
    assert s.account.counts()["last"]["headers"]["x-setting"] == original.headers["x-setting"] == "kept"


@each_library
def test_a_provider_is_detected_from_the_url(kind: Any, setup: NewSetup) -> None:
    s = setup(gzip=True)
    with s.wrap(kind()) as http:
        assert http.post(s.url + "/v1/messages", json=CHAT).json()["usage"]["output_tokens"] == 20
    assert s.charged() == ONE_CALL


@pytest.mark.parametrize("stream", [False, True])
def test_requests_reads_usage_from_a_streamed_body(setup: NewSetup, stream: bool) -> None:
    s = setup(gzip=True)
    with s.wrap(requests.Session()) as session:
        response = session.post(s.url + "/v1/messages", json={**CHAT, "stream": stream}, stream=True)
        assert s.stats()["held"] == 1
        assert list(response.iter_lines())
        assert s.charged() == ONE_CALL


@each_library
def test_proxies_are_kept_and_limited(kind: Any, mock: str, setup: NewSetup, monkeypatch: pytest.MonkeyPatch) -> None:
    s = setup()
    unreachable = s.url.replace(mock, nowhere(0))
    s.stats()  # The RateQueue client connects before the proxy is set.
    with monkeypatch.context() as patch:
        patch.setenv("http_proxy", mock)
        patch.setenv("no_proxy", "")
        original = kind()
    if kind is requests.Session:
        original.proxies["http"] = mock
    with s.wrap(original) as http:
        assert http.post(unreachable + PATH, json=CHAT).status_code == 200
    assert (s.account.counts()["proxied"], s.charged()) == (1, ONE_CALL)


def test_a_response_that_the_transport_has_already_read(setup: NewSetup) -> None:
    s = setup()
    cached = httpx.MockTransport(
        lambda _: httpx.Response(200, json={"usage": {"input_tokens": 10, "output_tokens": 20}})
    )
    with s.wrap(httpx.Client(mounts={"all://": cached})) as http:
        assert http.post(s.url + PATH, json=CHAT).status_code == 200
    assert s.charged() == ONE_CALL


@pytest.mark.parametrize(
    ("target", "arguments", "expected"),
    [
        (object(), {}, "cannot wrap builtins.object"),
        (httpx.Client, {}, "cannot wrap builtins.type"),
        (requests.Session(), {"provider": "opnai"}, "expected one of openai"),
        (requests.Session(), {"resource": "a/{name}"}, "resource name"),
        (requests.Session(), {"load": -1}, "load"),
        (requests.Session(), {"priority": 10}, "priority"),
        (requests.Session(), {"client": requests.Session()}, "expected a RateQueue Client"),
    ],
)
def test_invalid_arguments_fail_in_wrap(target: Any, arguments: Any, expected: str) -> None:
    with pytest.raises(ratequeue.ConfigurationError, match=expected):
        ratequeue.wrap(target, **{"resource": "r", **arguments})


def retrying_session(s: Setup, how: str) -> Any:
    retry = Retry(total=5, status_forcelist=[503], allowed_methods=None)
    if how == "adapter":
        session = requests.Session()
        load = {"input": 1}
        session.mount(
            "http://", RateQueueAdapter(s.name, load, client=s.client, timeout=0.05, adapter={"max_retries": retry})
        )
    else:
        session = s.wrap(requests.Session(), timeout=0.05)
        session.mount("http://", HTTPAdapter(max_retries=retry))
    return session


@pytest.mark.simulated
@pytest.mark.parametrize("how", ["wrap", "adapter"])
def test_each_retry_of_urllib3_takes_a_lease(setup: NewSetup, how: str) -> None:
    s = setup(quota=4, script=[BUSY, BUSY, {"status": 200}, BUSY, BUSY])
    with retrying_session(s, how) as session:
        assert session.post(s.url + PATH, json=CHAT).status_code == 200
        assert s.charged()["requests"] == 3
        with pytest.raises(ratequeue.WaitTimeout):
            session.post(s.url + PATH, json=CHAT)
    assert s.account.counts()["requests"] == s.charged()["requests"] == 4

    s = setup()
    with retrying_session(s, how) as session, pytest.raises(requests.ConnectionError):
        session.post(nowhere(0) + PATH, json=CHAT)
    assert s.charged() == {"requests": 6, "input": 0, "output": 0}


@pytest.mark.simulated
@pytest.mark.parametrize("kind", [httpx.Client, openai.DefaultHttpxClient])
def test_the_transport_inside_the_openai_sdk(kind: Any, setup: NewSetup) -> None:
    s = setup(quota=1)
    transport = RateQueueTransport(s.name, {"input": 500, "output": 500}, client=s.client, timeout=0.05)
    with openai.OpenAI(api_key="mock", base_url=s.url, http_client=kind(transport=transport)) as client:
        raw = client.chat.completions.with_raw_response.create(**CHAT)
        assert _usage.used(raw, 3000) == 30
        with pytest.raises(ratequeue.WaitTimeout):
            chat(client, False)
    assert s.charged() == ONE_CALL


def test_the_transport_rejects_a_request_of_the_other_library(setup: NewSetup) -> None:
    s = setup()
    transport: Any = RateQueueTransport(s.name, transport=httpx.HTTPTransport(), client=s.client)
    with httpx2.Client(transport=transport) as http, pytest.raises(ratequeue.ConfigurationError, match="uses httpx2"):
        http.get(s.url)
    assert s.charged()["requests"] == 0


def test_the_transport_honors_the_proxy_variables(mock: str, setup: NewSetup, monkeypatch: pytest.MonkeyPatch) -> None:
    s = setup()
    s.client.resources.put(s.name, {"limits": {"calls": {"kind": "rate", "quota": 9, "window_ms": 60_000}}})
    monkeypatch.setenv("http_proxy", mock)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with httpx.Client(transport=RateQueueTransport(s.name, 1, client=s.client)) as http:
        assert http.post(s.url.replace("127.0.0.1", "localhost") + PATH, json=CHAT).status_code == 200
    # A load of 1 counts requests, so the tokens in the response are not reported.
    assert (s.account.counts()["proxied"], s.charged()) == (1, {"calls": 1})


def rejection(code: str, message: str = "Rate limit reached") -> dict[str, Any]:
    return {"status": 429, "headers": {"retry-after": "30"}, "body": {"error": {"code": code, "message": message}}}


@each_sdk
def test_the_providers_own_429_pauses_the_resource(sdk: Sdk, setup: NewSetup) -> None:
    s = setup(limits={"requests": 1})

    async def test(wrapped: Any, original: Any) -> None:
        await done(sdk.call(original, False))
        if hasattr(wrapped, "with_options"):
            wrapped = wrapped.with_options(max_retries=0)
        with pytest.raises(Exception, match=r"Rate limit reached|paused"):
            await drain(await done(sdk.call(wrapped, True)))
        assert s.stats()["paused"]["remaining_ms"] > 1000
        assert s.account.counts()["rejected"] == 1

    sdk.run(s, test, timeout=0)


def test_a_429_that_urllib3_retries_pauses_the_resource(setup: NewSetup) -> None:
    s = setup(script=[{**rejection("rate_limit_exceeded"), "headers": {"retry-after-ms": "30000"}}])
    with s.wrap(requests.Session(), timeout=0) as session:
        session.mount("http://", HTTPAdapter(max_retries=Retry(total=1, status_forcelist=[429], allowed_methods=None)))
        with pytest.raises(ratequeue.Rejected) as raised:
            session.post(s.url + PATH, json=CHAT)
    assert (raised.value.code, s.account.counts()["requests"]) == ("paused", 1)


@pytest.mark.simulated
def test_headers_do_not_make_a_fast_release_block(setup: NewSetup, ratequeue_node: Node, scripted: Scripted) -> None:
    s = setup(limits={"tokens": 50_000})
    tpm: Any = {"kind": "rate", "quota": 90_000, "window_ms": 60_000}
    s.client.resources.put(s.name, {"limits": {"tpm": tpm}, "grants": "fast"})
    fast: set[bool] = set()
    returned = threading.Event()
    blocked = []

    def note_grant(body: Any) -> Any:
        fast.add(body.get("fast", False))
        return body

    def hold_fast_release(request: Request) -> None:
        if True in fast and "release" in request.kind:
            blocked.append(not returned.wait(3))

    gateway = scripted.gateway(ratequeue_node.url)
    gateway.rewrite, gateway.intercept = note_grant, hold_fast_release
    with ratequeue.Client(gateway.url) as own:
        with ratequeue.wrap(httpx.Client(), s.name, client=own) as http:
            eventually("a grant is fast", lambda: http.post(s.url + PATH, json=CHAT) and True in fast)
        returned.set()
        eventually("the release is sent", lambda: blocked)
        last = scripted.items("release")[-1].body
    assert not any(blocked)
    assert last["observed"]["tpm"]["remaining"] < 50_000


@pytest.mark.parametrize("name", ratequeue.presets.__all__)
def test_a_preset_grants_a_load_of_its_whole_quota(name: str, client: ratequeue.Client) -> None:
    preset = getattr(ratequeue.presets, name)
    client.resources.put(f"preset-{name}", preset(rpm=500, **{"itpm" if name == "anthropic" else "tpm": 90_000}))
    with client.acquire(f"preset-{name}", {"input": 90_000}, timeout=0):
        pass
    with pytest.raises(ratequeue.LoadTooLarge):
        client.acquire(f"preset-{name}", {"input": 90_001}, timeout=0).open()
