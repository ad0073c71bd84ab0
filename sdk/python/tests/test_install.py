"""``install`` with each HTTP library, a real node and the mock provider. ``frameworks/`` has the frameworks."""

import asyncio
import functools
import json
import subprocess
import sys

import aiohttp
import httpx
import httpx2
import openai
import pytest
import requests
import urllib3
from cluster import nowhere
from requests.adapters import HTTPAdapter
from test_wrap import BUSY, CHAT, ONE_CALL, PATH, SDKS, chat, close, done, drain, each_sdk, rejection
from waiting import eventually

import ratequeue
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.requests_adapter import RateQueueAdapter

SLOT = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}


def blocking(make):
    def post(url, body, **options):
        with make() as http:
            response = http.post(url, json=body, **options)
            return response.status_code, response.content

    return post


def asynchronous(make):
    async def post(url, body):
        async with make() as http:
            response = await http.post(url, json=body)
            return response.status_code, response.content

    return lambda url, body: asyncio.run(post(url, body))


def with_urllib3(read):
    def post(url, body):
        with urllib3.PoolManager(headers={"accept-encoding": "gzip"}) as pool:
            response = pool.request("POST", url, json=body, preload_content=read is None, retries=False)
            return response.status, response.data if read is None else read(response)

    return post


def with_aiohttp(url, body):
    async def post():
        async with aiohttp.ClientSession() as session, session.post(url, json=body) as response:
            return response.status, await response.read()

    return asyncio.run(post())


class OverAiohttp(httpx.AsyncBaseTransport):
    """httpx on top of aiohttp, as in LiteLLM."""

    async def handle_async_request(self, request):
        async with (
            aiohttp.ClientSession(headers=dict(request.headers)) as session,
            session.post(str(request.url), data=request.content) as response,
        ):
            headers = {name: value for name, value in response.headers.items() if name.lower() != "content-encoding"}
            return httpx.Response(response.status, headers=headers, content=await response.read())


POSTS = {
    "httpx": blocking(httpx.Client),
    "httpx2": blocking(httpx2.Client),
    "httpx-async": asynchronous(httpx.AsyncClient),
    "httpx2-async": asynchronous(httpx2.AsyncClient),
    "httpx-over-aiohttp": asynchronous(lambda: httpx.AsyncClient(transport=OverAiohttp())),
    "aiohttp": with_aiohttp,
    "requests": blocking(requests.Session),
    "urllib3": with_urllib3(None),
    "urllib3-read": with_urllib3(lambda response: response.read()),
    "urllib3-pieces": with_urllib3(lambda response: b"".join(iter(lambda: response.read(7), b""))),
    "urllib3-stream": with_urllib3(lambda response: b"".join(response.stream(7))),
}
each_post = pytest.mark.parametrize("post", POSTS.values(), ids=POSTS)


def settled(s):
    eventually("the leases are released", lambda: s.stats()["held"] == 0)
    return s.charged()


@each_post
@pytest.mark.parametrize("stream", [False, True])
def test_a_request_is_charged_its_usage(post, stream, setup):
    s = setup(gzip=True, latency_s=0.02)
    with s.install():
        status, body = post(s.url + "/v1/messages", {**CHAT, "stream": stream})
    assert (status, body.count(b"abc")) == (200, 20)
    assert settled(s) == ONE_CALL
    assert json.loads(s.account.counts()["last"]["body"]) == {**CHAT, "stream": stream}


@each_post
@pytest.mark.parametrize(("code", "pauses"), [("rate_limit_exceeded", True), ("insufficient_quota", False)])
def test_only_a_retryable_429_pauses(post, code, pauses, setup):
    s = setup(script=[rejection(code)])
    with s.install():
        assert post(s.url + PATH, CHAT)[0] == 429
    assert settled(s) == {"requests": 1, "input": 0, "output": 0}
    assert bool(s.stats().get("paused")) == pauses


@pytest.mark.simulated
@each_post
def test_a_queue_timeout_is_raised_as_itself(post, setup):
    s = setup()
    s.client.resources.pause(s.name)
    with s.install(timeout=0.02), pytest.raises(ratequeue.WaitTimeout):
        post(s.url + PATH, CHAT)
    assert s.account.counts()["requests"] == 0


@pytest.mark.parametrize("name", ["httpx", "aiohttp", "requests", "urllib3"])
def test_a_refused_connection_uses_no_tokens(name, setup):
    s = setup()
    s.url = nowhere(0)
    with s.install(), pytest.raises((OSError, httpx.ConnectError, urllib3.exceptions.HTTPError)):
        POSTS[name](s.url + PATH, CHAT)
    assert s.charged() == {"requests": 1, "input": 0, "output": 0}


@each_sdk
def test_an_existing_sdk_client_is_limited_until_uninstall(sdk, setup):
    s = setup(script=[BUSY])

    async def run():
        client = sdk.make(s.url)
        with s.install():
            await drain(await done(sdk.call(client, True)))
        await done(sdk.call(client, False))
        await close(client)

    asyncio.run(run())
    assert (s.account.counts()["requests"], settled(s)["requests"]) == (3, 2)


@pytest.mark.simulated
def test_an_sdk_does_not_retry_a_queue_timeout(setup):
    s, seen = setup(), []
    s.client.resources.pause(s.name)
    with s.install(timeout=0.02, lane=seen.append), SDKS["openai"].make(s.url) as client:  # noqa: SIM117
        with pytest.raises(openai.OpenAIError) as raised:
            chat(client, False)
    assert (isinstance(raised.value, ratequeue.WaitTimeout), len(seen)) == (True, 1)


@pytest.mark.parametrize("name", ["aiohttp", "urllib3"])
def test_a_hook_finds_the_entry_of_its_url(name, mock, setup, monkeypatch):
    short, long, in_variable, exempt = (setup() for _ in range(4))
    base = short.url
    table = {base + "/": short.name, base + "/v%31/chat": long.name, "https://api.openai.com": in_variable.name}
    with ratequeue.install({**table, exempt.url: None}, client=short.client, provider="openai"):
        for url in (base + PATH, base + "/v1/chatter", base, base + "x" + PATH, mock + "/other"):
            assert POSTS[name](url, CHAT)[0] == 200
        for s in (in_variable, exempt):
            monkeypatch.setenv("OPENAI_BASE_URL", f"{s.url}/v1")
            assert POSTS[name](s.url + PATH, CHAT)[0] == 200
    assert [settled(s)["requests"] for s in (short, long, in_variable)] == [2, 1, 1]


def test_the_last_uninstall_removes_the_hooks(client):
    def hooks():
        return httpx.Client._transport_for_url, aiohttp.ClientSession._request, urllib3.HTTPConnectionPool.urlopen

    before = hooks()
    with ratequeue.install({nowhere(0): "r"}, client=client) as older, ratequeue.install({nowhere(0): None}):
        older.uninstall()
        assert hooks() != before
    assert hooks() == before


def test_an_exemption_outlives_another_installation(client, make):
    name = make(limits={"calls": {"kind": "rate", "quota": 9, "window_ms": 3_600_001, "cost": "one"}})
    with (
        httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200))) as in_memory,
        ratequeue.install({"https://api.openai.com": name, "https://eu.api.openai.com": None}, client=client),
    ):
        ratequeue.install({"https://other.test": None}).uninstall()
        for host in ("eu", "us"):
            in_memory.get(f"https://{host}.api.openai.com/v1/models")
    assert client.stats(name)["limits"]["calls"]["used"] == 1


@each_post
def test_a_function_gets_the_request_and_its_model(post, setup):
    s, seen = setup(), []

    def choose(request, model):
        seen.append((request.method, str(request.url), model))
        return s.name.replace("/m", "/{model}") if model == "m" else None

    with ratequeue.install({s.url: choose}, client=s.client):
        assert [post(s.url + PATH, {**CHAT, "model": model})[0] for model in ("m", "free")] == [200, 200]
    assert seen == [("POST", s.url + PATH, "m"), ("POST", s.url + PATH, "free")]
    assert s.charged() == ONE_CALL


def test_a_function_must_not_be_async(client):
    async def choose(request, model):
        return "r"

    with pytest.raises(ratequeue.ConfigurationError, match="not async"):
        ratequeue.install({nowhere(0): choose})
    with (
        ratequeue.install({nowhere(0): lambda *_: asyncio.sleep(0)}, client=client),
        pytest.raises(ratequeue.ConfigurationError, match="expected"),
    ):
        POSTS["httpx"](nowhere(0), CHAT)


def test_the_adapters_estimate_by_default(setup):
    s = setup()
    with httpx.Client(transport=RateQueueTransport(s.name, client=s.client)) as http, requests.Session() as session:
        session.mount(s.url, RateQueueAdapter(s.name, client=s.client))
        for each in (http, session):
            each.post(s.url + PATH, json=CHAT)
    assert s.charged() == {name: 2 * units for name, units in ONE_CALL.items()}


WRAPPED = {
    "transport": lambda s, name: httpx.Client(transport=RateQueueTransport(name, None, client=s.client, lane="own")),
    "twice": lambda s, name: ratequeue.wrap(
        ratequeue.wrap(httpx.Client(), name, client=s.client), name, client=s.client, lane="own"
    ),
}


@pytest.mark.parametrize("make", WRAPPED.values(), ids=WRAPPED)
def test_a_wrapped_client_takes_one_lease_per_resource_and_its_settings_win(make, setup):
    s, other = setup(), setup()
    with s.install(lane="installed"):
        blocking(lambda: make(s, s.name))(s.url + PATH, CHAT)
        assert (s.charged(), set(s.stats()["lanes"]) - {"default"}) == (ONE_CALL, {"own"})
        blocking(lambda: make(s, other.name))(s.url + PATH, CHAT)
    assert (s.charged(), other.charged()) == ({name: 2 * n for name, n in ONE_CALL.items()}, ONE_CALL)


def test_a_pool_takes_no_second_lease(setup):
    s = setup()
    s.client.resources.put(s.name, SLOT)
    with s.install(timeout=0), ratequeue.wrap_pool({s.name: SDKS["openai"].make(s.url)}, client=s.client) as pool:
        assert chat(pool, False).usage


def test_a_wrapped_pool_takes_one_lease(setup):
    s = setup()
    s.client.resources.patch(s.name, SLOT)
    with ratequeue.wrap_pool({s.name: SDKS["openai"].make(s.url)}, client=s.client) as pool:
        assert chat(s.wrap(pool, timeout=0), False).usage
    assert s.charged()["requests"] == 1


def test_the_same_name_in_another_cluster_is_another_resource(setup, own_node):
    s = setup()
    with ratequeue.Client(own_node.url) as other, s.install():
        other.resources.put(s.name, SLOT)
        blocking(lambda: ratequeue.wrap(httpx.Client(), s.name, client=other))(s.url + PATH, CHAT)
    assert s.charged() == ONE_CALL


@pytest.mark.parametrize("wrapped", [False, True])
def test_each_retry_of_urllib3_takes_one_lease(wrapped, setup):
    s = setup(script=[BUSY, BUSY])
    s.client.resources.patch(s.name, SLOT)
    with s.install(timeout=5), s.wrap(requests.Session()) if wrapped else requests.Session() as session:
        retry = urllib3.Retry(total=5, status_forcelist=[503], allowed_methods=None)
        session.mount("http://", HTTPAdapter(max_retries=retry))
        assert session.post(s.url + PATH, json=CHAT).status_code == 200
    assert s.charged()["requests"] == s.account.counts()["requests"] == 3


@pytest.mark.parametrize("name", ["httpx", "requests", "urllib3"])
def test_a_redirect_takes_its_own_lease(name, setup):
    s = setup()
    s.account.reset(script=[{"status": 307, "headers": {"location": s.url + PATH}}], output=20, latency_s=0)
    s.client.resources.patch(s.name, SLOT)
    with s.install(timeout=5), urllib3.PoolManager() as pool:
        if name == "urllib3":
            pool.request("POST", s.url + "/old" + PATH, json=CHAT)
        else:
            POSTS[name](s.url + "/old" + PATH, CHAT, **({"follow_redirects": True} if name == "httpx" else {}))
    assert s.charged() == {**ONE_CALL, "requests": 2, "slots": 0}


@pytest.mark.simulated
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("how", ["close", "drop"])
def test_an_unfinished_urllib3_stream_releases_its_lease(how, setup):
    s = setup(latency_s=20)
    with s.install(), urllib3.PoolManager() as pool:
        response = pool.request("POST", s.url + PATH, json={**CHAT, "stream": True}, preload_content=False)
        assert response.read(5) == b"data:"
        assert s.stats()["held"] == 1
        if how == "close":
            response.close()
        else:
            del response
        assert settled(s) == {**ONE_CALL, "output": 100}


@pytest.mark.simulated
def test_aiohttp_holds_a_lease_while_a_stream_is_open(setup):
    s = setup(latency_s=20)

    async def run():
        async with aiohttp.ClientSession(s.url + "/") as session:
            async with session.post(PATH[1:], data=json.dumps({**CHAT, "stream": True})) as response:
                assert await response.content.readline()
                assert s.stats()["held"] == 1
            assert await asyncio.to_thread(settled, s) == {**ONE_CALL, "output": 100}

    with s.install():
        asyncio.run(run())


def test_aiohttp_reports_a_429_that_it_raises(setup):
    s = setup(script=[rejection("rate_limit_exceeded")])

    async def run():
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            await session.post(s.url + PATH, json=CHAT)

    with s.install(), pytest.raises(aiohttp.ClientResponseError):
        asyncio.run(run())
    assert s.stats()["paused"]["cause"] == "throttled"


@pytest.mark.parametrize("name", ["httpx", "aiohttp", "urllib3"])
def test_functions_and_options_apply(name, setup):
    s, seen = setup(), []

    def load(request):
        seen.append((request.method, str(request.url), request.headers.get("X-None"), json.loads(request.content)))
        return {"input": 1}

    with s.install(load=load), ratequeue.options(lane="tenant"):
        POSTS[name](s.url + PATH, CHAT)
    assert seen == [("POST", s.url + PATH, None, CHAT)]
    assert "tenant" in s.stats()["lanes"]


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (httpx2.AsyncClient, "_transport_for_url"),
        (aiohttp.ClientSession, "_build_url"),
        (urllib3.HTTPConnectionPool, "urlopen"),
    ],
)
def test_a_library_that_cannot_be_hooked_is_an_error_that_changes_nothing(owner, name, monkeypatch):
    monkeypatch.delattr(owner, name)
    before = httpx.Client._transport_for_url
    with pytest.raises(
        ratequeue.ConfigurationError, match=f"cannot limit {owner.__module__.partition('.')[0]} .*{name}"
    ):
        ratequeue.install({nowhere(0): "r"})
    assert httpx.Client._transport_for_url is before


def test_the_hooked_libraries_are_optional():
    hidden = ["httpx2", "aiohttp", "urllib3", "requests", "botocore"]
    code = f"import sys; sys.modules.update(dict.fromkeys({hidden})); import ratequeue; ratequeue.install({{{nowhere(0)!r}: 'r'}})"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize("name", ["openai", "anthropic"])
def test_a_copy_of_a_wrapped_sdk_with_another_http_client_stays_limited(name, setup):
    s, sdk = setup(), SDKS[name]
    with sdk.make(s.url) as original, type(original._client)() as http:
        copy = s.wrap(original).with_options(timeout=9).with_options(http_client=http)
        sdk.call(copy, False)
        sdk.call(s.wrap(copy, lane="outer"), False)
    assert (s.charged()["requests"], "outer" in s.stats()["lanes"]) == (2, True)


@pytest.mark.parametrize(
    "post",
    [
        "import httpx; httpx.post(url, json=body)",
        "import httpx2; httpx2.post(url, json=body)",
        "from urllib3.poolmanager import PoolManager; PoolManager().request('POST', url, json=body)",
        "import ratequeue.requests_adapter, requests; requests.post(url, json=body)",
        "import ratequeue.httpx_transport, httpx; httpx.post(url, json=body)",
    ],
)
def test_only_install_imports_the_http_libraries_and_no_finder_hides_them(post, setup):
    s = setup()
    code = f"""
import importlib.machinery, sys, ratequeue
nodes, url, body = {s.client._core.settings.urls}, {s.url + PATH!r}, {CHAT}
ratequeue.Client(nodes).stats({s.name!r})
assert not {{"asyncio", "httpx", "httpx2", "urllib3"}} & sys.modules.keys()
ratequeue.install({{{s.url!r}: {s.name!r}}}, base_url=nodes)
sys.meta_path.insert(0, importlib.machinery.PathFinder)
{post}
"""
    subprocess.run([sys.executable, "-c", code], check=True)
    assert s.charged()["requests"] == 1


def test_a_library_that_another_thread_has_begun_to_import_is_hooked():
    code = f"""
import importlib.machinery, sys, threading, time, ratequeue
found = threading.Event()

def create_module(loader, spec):
    if spec.name == "aiohttp":
        found.set()
        time.sleep(0.5)

importlib.machinery.SourceFileLoader.create_module = create_module
thread = threading.Thread(target=__import__, args=["aiohttp"])
thread.start()
found.wait()
ratequeue.install({{{nowhere(0)!r}: "r"}})
thread.join()
assert sys.modules["aiohttp"].ClientSession._request.__wrapped__
"""
    subprocess.run([sys.executable, "-c", code], check=True)


def test_sdks_are_not_imported_but_hooked_when_they_are(setup):
    s = setup()
    code = f"""
import asyncio, sys, ratequeue
ratequeue.install({{{s.url!r}: {s.name!r}}}, base_url={s.client._core.settings.urls})
assert not {{"aiohttp", "anthropic", "botocore", "openai", "requests"}} & sys.modules.keys()
import aiohttp, anthropic, botocore.session
assert botocore.endpoint.Endpoint.create_request.__wrapped__ and anthropic.AnthropicBedrock._prepare_request.__wrapped__
assert type(aiohttp.__loader__) is type(asyncio.__loader__)

async def post():
    async with aiohttp.request("POST", {s.url + PATH!r}, json={CHAT}) as response:
        await response.read()
asyncio.run(post())
"""
    subprocess.run([sys.executable, "-c", code], check=True)
    assert s.charged()["requests"] == 1


def test_a_hook_that_another_library_has_removed_is_applied_again(setup, monkeypatch):
    s, send = setup(), aiohttp.ClientSession._request
    with monkeypatch.context() as cassette:
        cassette.setattr(aiohttp.ClientSession, "_request", functools.wraps(send)(functools.partial(send)))
        s.install()
    with s.install():
        POSTS["aiohttp"](s.url + PATH, CHAT)
    assert settled(s)["requests"] == 1
