"""The ways to name a tenant: ``options``, arguments and headers. A request that has lost its tenant fails."""

import asyncio
import contextvars
import functools
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import httpx
import pytest
import requests
import urllib3
from budgets import LOAD, ONE_CALL, spent
from test_install import settled
from test_wrap import CHAT, PATH, SDKS, chat

import ratequeue
from ratequeue.aio import AsyncClient
from ratequeue.langchain import RateQueueRateLimiter

HEADERS = {"RateQueue-Lane": "a%20b", "ratequeue-priority": "2", "RateQueue-Metadata": "user=ann", "RateQueue-X": "1"}


@pytest.fixture
def by_lane(priced):
    return lambda **settings: priced(tenant="{lane}", **settings)


def terms(client, name):
    [lease] = client.leases(name)
    return lease.get("lane"), lease["priority"], lease.get("metadata")


@pytest.mark.simulated
def test_acquire_obeys_options_and_its_own_arguments_win(client, make):
    name = make()
    limited = client.limited(name)(lambda: terms(client, name))
    with ratequeue.options(lane="acme", priority=2, metadata={"user": "ann", "job": "1"}):
        enclosing = ("acme", 2, {"user": "ann", "job": "1"})
        assert limited() == enclosing
        for acquire in (client.acquire, client.try_acquire):
            with acquire(name):
                assert terms(client, name) == enclosing
            with acquire(name, lane="own", priority=5, metadata={"job": "2"}):
                assert terms(client, name) == ("own", 5, {"user": "ann", "job": "2"})


def test_a_function_for_the_lane_applies_only_to_http_requests(by_lane, client):
    s = by_lane()
    with s.wrap(httpx.Client()) as http, ratequeue.options(lane=lambda request: request.method):
        http.post(s.url + PATH, json=CHAT)
        with pytest.raises(ratequeue.ConfigurationError, match="lane"):
            client.acquire(s.name, LOAD).open()
    assert spent(s, "POST") == ONE_CALL


def test_an_acquire_keeps_the_options_of_the_block_that_created_it(ratequeue_node, make):
    async def run():
        async with AsyncClient(ratequeue_node.url) as client:
            with ratequeue.options(lane="acme"):
                pending = client.acquire(make())
            with ratequeue.options(lane="globex"):
                async with pending as lease:
                    return lease.lane

    assert asyncio.run(run()) == "acme"


def test_nested_options_merge_their_metadata(priced):
    s = priced(tenant="{lane}:{metadata.user}")
    with (
        s.wrap(httpx.Client(), metadata={"app": "chat"}) as http,
        ratequeue.options(lane="acme", metadata={"user": "ann", "job": "1"}),
        ratequeue.options(metadata={"job": "2"}),
        http.stream("POST", s.url + PATH, json=CHAT) as response,
    ):
        assert terms(s.client, s.name) == ("acme", 5, {"app": "chat", "user": "ann", "job": "2"})
        response.read()
    assert spent(s, "acme:ann") == ONE_CALL


def test_the_limiter_of_langchain_merges_its_metadata(client, make):
    def cap(cost):
        return {"cap": {"kind": "rate", "quota": 9, "window_ms": 3_600_000, "cost": cost}}

    name = make(limits=cap("one"))
    client.templates.put(name, {"limits": cap("one")}, match=f"{name}:*")
    client.resources.patch(name, {"budgets": [name + ":{metadata.app}:{metadata.user}"]})
    limiter = RateQueueRateLimiter(name, client=client, metadata={"app": "chat"})
    with ratequeue.options(metadata={"user": "ann"}, on_release=print):
        assert limiter.acquire()
    assert client.resources.usage(f"{name}:chat:ann")["limits"]["cap"]["used"] == 1


def test_options_decorate_functions_and_coroutines(client, make):
    name, in_acme = make(slots=3), ratequeue.options(lane="acme")

    def lane():
        with client.acquire(name) as lease:
            return lease.lane

    async def later():
        await asyncio.sleep(0)
        return lane()

    async def run():
        hidden = functools.wraps(later)(lambda: later())
        return await asyncio.gather(in_acme(later)(), in_acme(hidden)(), later())

    assert [in_acme(lane)(), in_acme(lane)(), lane()] == ["acme", "acme", "default"]
    assert asyncio.run(run()) == ["acme", "acme", "default"]


def test_options_reject_a_generator_function():
    def parts():
        yield

    with pytest.raises(ratequeue.ConfigurationError, match="generator"):
        ratequeue.options(lane="acme")(parts)


def test_a_thread_pool_fails_with_the_remedy_unless_it_gets_the_context(by_lane):
    s = by_lane()
    with s.wrap(SDKS["openai"].make(s.url)) as sdk, ThreadPoolExecutor(1) as pool, ratequeue.options(lane="acme"):
        with pytest.raises(ratequeue.ConfigurationError, match="copy_context") as raised:
            pool.submit(chat, sdk, False).result()
        assert (raised.value.field, s.account.counts()["requests"]) == ("lane", 0)
        pool.submit(contextvars.copy_context().run, chat, sdk, False).result()
    assert (spent(s, "acme"), spent(s)) == (ONE_CALL, 0)


@pytest.mark.simulated
@pytest.mark.parametrize("outage", ["deny", "allow"])
def test_the_lane_default_must_be_named(outage, by_lane, client):
    s = by_lane()
    with pytest.raises(ratequeue.ConfigurationError, match="lane"):
        client.acquire(s.name, LOAD, on_unavailable=outage).open()
    with client.acquire(s.name, LOAD, lane="default") as lease:
        assert list(lease.budgets) == [s.budget]


def with_httpx(url, headers):
    with httpx.Client(headers=headers) as http:
        http.post(url, json=CHAT)


def with_aiohttp(url, headers):
    async def post():
        async with aiohttp.ClientSession(headers=headers) as session, session.post(url, json=CHAT) as response:
            await response.read()

    asyncio.run(post())


def with_urllib3(url, headers):
    with urllib3.PoolManager(headers=headers) as pool:
        pool.request("POST", url, json=CHAT)


def with_requests(url, headers):
    requests.post(url, json=CHAT, headers=headers)


each_library = pytest.mark.parametrize("post", [with_httpx, with_aiohttp, with_urllib3, with_requests])


def own_headers(s):
    return [name for name in s.account.counts()["last"]["headers"] if name.startswith("ratequeue-")]


@each_library
def test_headers_name_the_tenant_and_do_not_reach_the_provider(post, priced):
    s = priced(tenant="{lane}:{metadata.user}")
    with s.install():
        post(s.url + PATH, HEADERS)
    settled(s)
    assert (spent(s, "a%20b:ann"), own_headers(s)) == (ONE_CALL, [])


@each_library
def test_a_request_without_a_lease_loses_the_headers_too(post, setup, monkeypatch):
    monkeypatch.delitem(CHAT, "model")
    s = setup()
    with s.install():
        post(s.url + "/v1/files", HEADERS)
    assert (s.charged()["requests"], own_headers(s)) == (0, [])


def test_a_pool_obeys_the_headers_of_its_client(by_lane, client):
    s = by_lane()
    member = SDKS["openai"].make(s.url).with_options(default_headers={"RateQueue-Lane": "acme"})
    with ratequeue.wrap_pool({s.name: member}, client=client) as pool:
        chat(pool, False)
        pool.chat.completions.create(**CHAT, extra_headers={"RateQueue-Lane": "globex"})
    assert (spent(s, "acme"), spent(s, "globex"), own_headers(s)) == (ONE_CALL, ONE_CALL, [])


@pytest.mark.parametrize(
    ("options", "headers", "error"),
    [
        ({"lane": "a b", "metadata": {"user": "ann", "job": "1"}}, HEADERS, None),
        ({"lane": 7}, {"RateQueue-Lane": "7"}, None),
        ({"lane": "other"}, HEADERS, "only one of them"),
        ({"metadata": {"user": "bob"}}, HEADERS, "different values for 'user'"),
        ({}, {"RateQueue-Priority": "10"}, "expected 0 to 9"),
        ({}, {"RateQueue-Metadata": "user"}, "expected KEY=VALUE"),
        ({}, [("RateQueue-Lane", "a"), ("RateQueue-Lane", "b")], "percent-encoded"),
    ],
)
@pytest.mark.parametrize("in_block", [True, False])
def test_a_header_must_be_valid_and_agree_with_the_options(in_block, options, headers, error, setup):
    s = setup()
    with s.install(**({} if in_block else options)), ratequeue.options(**(options if in_block else {})):
        if error is None:
            with_httpx(s.url + PATH, headers)
        else:
            with pytest.raises(ratequeue.ConfigurationError, match=error):
                with_httpx(s.url + PATH, headers)
    assert s.account.counts()["requests"] == (error is None)
