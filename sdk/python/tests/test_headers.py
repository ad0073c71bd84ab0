"""The hooks of each HTTP library read and remove the ``RateQueue-`` headers, and add them for a proxy."""

import asyncio

import aiohttp
import httpx
import pytest
import requests
import urllib3
from budgets import ONE_CALL, spent
from proxies import proxy
from test_install import POSTS, each_post, settled
from test_wrap import CHAT, PATH, SDKS, chat

import ratequeue

HEADERS = {"RateQueue-Lane": "a%20b", "ratequeue-priority": "2", "RateQueue-Metadata": "user=ann", "RateQueue-X": "1"}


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


def test_a_pool_obeys_the_headers_of_its_client(priced, client):
    s = priced(tenant="{lane}")
    member = SDKS["openai"].make(s.url).with_options(default_headers={"RateQueue-Lane": "acme"})
    with ratequeue.wrap_pool({s.name: member}, client=client) as pool:
        chat(pool, False)
        pool.chat.completions.create(**CHAT, extra_headers={"RateQueue-Lane": "globex"})
    assert (spent(s, "acme"), spent(s, "globex"), own_headers(s)) == (ONE_CALL, ONE_CALL, [])


@pytest.fixture
def layers(priced):
    """An outer and an inner resource. The inner one has the outer one's budget, and its own."""
    outer, inner = priced(tenant="{lane}"), priced()
    budgets = [each.prefix + "{lane=default}" for each in (outer, inner)]
    inner.client.resources.patch(inner.name, {"budgets": budgets})
    return outer, inner


def bills(s):
    settled(s)
    return {row["lane"]: (row["leases"], row.get("spend", 0)) for row in s.client.daily_usage(prefix=s.name)}


@each_post
def test_a_request_is_marked_and_resent_to_a_new_proxy_with_its_tenant(post, layers, client, ratequeue_node):
    outer, inner = layers
    with (
        proxy(url=ratequeue_node.url, upstream=outer.url, resource=inner.name) as (url, _),
        ratequeue.install({url: outer.name}, client=client, lane="acme"),
    ):
        for _ in range(2):
            status, body = post(url + PATH, {**CHAT, "stream": True})
            assert (status, body.count(b"abc"), b'"usage"' in body) == (200, 20, False)
            assert "tenant-withheld" not in outer.account.counts()["last"]["headers"]
        assert (bills(outer), bills(inner)) == ({"acme": (2, 2 * ONE_CALL)}, {"acme": (2, 0)})
    assert (spent(outer, "acme"), spent(inner, "acme"), own_headers(outer)) == (2 * ONE_CALL, 2 * ONE_CALL, [])


@each_post
@pytest.mark.parametrize("lane", [None, "acme"])
def test_a_proxy_in_a_variable_takes_no_second_lease_of_the_same_resource(
    post, lane, setup, client, ratequeue_node, monkeypatch
):
    s = setup()
    client.resources.patch(s.name, {"usage_days": 2, "limits": {"single": {"kind": "concurrency", "quota": 1}}})
    with (
        proxy(url=ratequeue_node.url, upstream=s.url, resource=s.name, wait="2s") as (url, _),
        ratequeue.install({"https://api.openai.com": s.name}, client=client, lane=lane),
    ):
        monkeypatch.setenv("OPENAI_BASE_URL", url + "/v1")
        assert [post(url + PATH, CHAT)[0] for _ in range(2)] == [200, 200]
        assert bills(s) == {lane or "default": (2, 0)}


def test_aiohttp_keeps_the_headers_for_the_proxy_out_of_a_redirect(layers, setup, client, ratequeue_node):
    (outer, inner), elsewhere = layers, setup()
    outer.account.reset(
        script=[{"status": 307, "headers": {"location": elsewhere.url.replace("127.0.0.1", "localhost") + PATH}}]
    )
    with (
        proxy(url=ratequeue_node.url, upstream=outer.url, resource=inner.name) as (url, _),
        ratequeue.install({url: outer.name}, client=client, lane="acme"),
    ):
        assert POSTS["aiohttp"](url + PATH, CHAT)[0] == 200
    assert own_headers(elsewhere) == []
