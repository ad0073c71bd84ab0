"""A request that passes several layers, or a client and the proxy, is billed once."""

from contextlib import ExitStack

import httpx
import pytest
from budgets import LOAD, ONE_CALL, spent
from proxies import proxy
from test_install import POSTS, each_post, settled
from test_wrap import CHAT, PATH

import ratequeue

STREAM = {**CHAT, "stream": True}


def bills(s):
    settled(s)
    return {row["lane"]: (row["leases"], row.get("spend", 0)) for row in s.client.daily_usage(prefix=s.name)}


@pytest.fixture
def layers(priced):
    """An outer and an inner resource. The inner one has the outer one's budget, and its own."""
    outer, inner = priced(tenant="{lane}"), priced(tenant="{lane}")
    inner.client.resources.patch(inner.name, {"budgets": [outer.prefix + "{lane}", inner.prefix + "{lane}"]})
    return outer, inner


def test_only_the_outer_lease_is_billed_and_each_budget_is_charged_once(layers, client):
    outer, inner = layers
    with ratequeue.install({outer.url: inner.name}, client=client), outer.wrap(httpx.Client(), lane="acme") as http:
        assert '"usage"' not in http.post(outer.url + PATH, json=STREAM).text
    assert (bills(outer), bills(inner)) == ({"acme": (1, ONE_CALL)}, {"acme": (1, 0)})
    assert (spent(outer, "acme"), spent(inner, "acme")) == (ONE_CALL, ONE_CALL)


def test_an_outer_lease_without_prices_leaves_the_bill_to_the_inner_one(setup, priced, client):
    outer, inner = setup(), priced()
    with ratequeue.install({outer.url: inner.name}, client=client), outer.wrap(httpx.Client()) as http:
        assert '"usage"' not in http.post(outer.url + PATH, json=STREAM).text
    assert bills(inner) == {"default": (1, ONE_CALL)}


def test_a_request_inside_an_acquire_of_its_own_priced_resource_fails(priced, setup, client):
    s, other, unpriced = priced(), priced(), setup()
    with s.wrap(httpx.Client()) as http:
        with (
            client.acquire(s.name, LOAD) as lease,
            client.acquire(other.name, LOAD),
        ):
            with pytest.raises(ratequeue.ConfigurationError, match="billed twice"):
                http.post(s.url + PATH, json=CHAT)
            lease.release()
            http.post(s.url + PATH, json=CHAT)
        with client.acquire(unpriced.name, LOAD), unpriced.wrap(httpx.Client()) as free:
            free.post(s.url + PATH, json=CHAT)
    assert s.account.counts()["requests"] == 2


@each_post
def test_the_proxy_learns_the_tenant_and_does_not_bill_again(post, layers, client, ratequeue_node):
    outer, inner = layers
    with (
        proxy(url=ratequeue_node.url, upstream=outer.url, resource=inner.name) as (url, _),
        ratequeue.install({url: outer.name}, client=client, lane="acme"),
    ):
        for _ in range(2):
            status, body = post(url + PATH, STREAM)
            assert (status, body.count(b"abc"), b'"usage"' in body) == (200, 20, False)
        assert (bills(outer), bills(inner)) == ({"acme": (2, 2 * ONE_CALL)}, {"acme": (2, 0)})
    assert (spent(outer, "acme"), spent(inner, "acme")) == (2 * ONE_CALL, 2 * ONE_CALL)
    assert not any(name.startswith("ratequeue-") for name in outer.account.counts()["last"]["headers"])


@each_post
def test_the_first_request_names_its_tenant_to_a_proxy_that_does_not_need_it(
    post, priced, setup, client, ratequeue_node
):
    outer, inner = setup(), priced(tenant="{lane=default}")
    with (
        proxy(url=ratequeue_node.url, upstream=inner.url, resource=inner.name) as (url, _),
        ratequeue.install({url: outer.name}, client=client, lane="acme"),
    ):
        assert post(url + PATH, CHAT)[0] == 200
        assert bills(inner) == {"acme": (1, ONE_CALL)}
    assert "tenant-withheld" not in inner.account.counts()["last"]["headers"]


@each_post
@pytest.mark.parametrize("lane", [None, "acme"])
def test_a_client_and_a_proxy_with_the_same_resource_take_one_lease(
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


def test_two_layers_reach_a_new_proxy_with_one_lease_each(layers, priced, client, ratequeue_node):
    (outer, inner), last = layers, priced()
    with (
        proxy(url=ratequeue_node.url, upstream=last.url, resource=last.name) as (url, _),
        ratequeue.install({url: inner.name}, client=client),
        outer.wrap(httpx.Client()) as http,
    ):
        http.post(url + PATH, json=CHAT, headers={"RateQueue-Lane": "acme"}).raise_for_status()
        assert [bills(s) for s in (outer, inner, last)] == [{"acme": (1, spend)} for spend in (ONE_CALL, 0, 0)]


def test_only_a_request_that_has_a_tenant_and_can_be_resent_is_marked(setup):
    s = setup()

    def is_marked(lane, **body):
        with s.wrap(httpx.Client(), lane=lane, load=LOAD) as http:
            http.post(s.url + "/v1/files", **body)
        return "tenant-withheld" in s.account.counts()["last"]["headers"]

    assert is_marked("acme", json=CHAT)
    assert not is_marked(None, json=CHAT)
    assert not is_marked("acme", content=iter([b"{}"]), headers={"content-length": "2"})


@pytest.mark.parametrize("amount", [None, 1])
@pytest.mark.parametrize("through", ["layer", "proxy"])
def test_a_cost_without_prices_leaves_the_bill_to_a_priced_lease(
    through, amount, setup, priced, client, ratequeue_node
):
    outer, inner = setup(), priced()
    client.resources.patch(outer.name, {"usage_days": 2})
    with ExitStack() as stack:
        url = inner.url
        if through == "proxy":
            url, _ = stack.enter_context(proxy(url=ratequeue_node.url, upstream=url, resource=inner.name))
        else:
            stack.enter_context(inner.install())
        with outer.wrap(httpx.Client(), cost=lambda *_: amount) as http:
            for _ in range(2):
                http.post(url + PATH, json=CHAT).raise_for_status()
        assert (bills(outer), bills(inner)) == ({"default": (2, 0)}, {"default": (2, 2 * ONE_CALL)})


def test_of_two_costs_without_prices_the_outer_one_is_billed(setup, client):
    outer, inner = setup(), setup()
    for s in (outer, inner):
        client.resources.patch(s.name, {"usage_days": 2})
    with inner.install(cost=lambda *_: 2), outer.wrap(httpx.Client(), cost=lambda *_: 1) as http:
        http.post(inner.url + PATH, json=CHAT)
    assert (bills(outer), bills(inner)) == ({"default": (1, 10**6)}, {"default": (1, 0)})


def test_a_request_that_the_proxy_has_billed_is_released_as_paid(priced, client, ratequeue_node):
    s, seen = priced(), []
    with (
        proxy(url=ratequeue_node.url, upstream=s.url, resource=s.name, ignore_headers=True) as (url, _),
        s.wrap(httpx.Client(), on_release=seen.append) as http,
    ):
        for _ in range(2):
            http.post(url + PATH, json=CHAT)
        assert bills(s) == {"default": (4, 2 * ONE_CALL)}
    assert ([info.cost * 10**6 for info in seen], spent(s)) == ([0, 0], 2 * ONE_CALL)


@pytest.mark.simulated
def test_a_request_without_a_lease_leaves_the_bill_to_the_proxy(priced, ratequeue_node):
    s = priced(tenant="{lane}")
    with (
        proxy(url=ratequeue_node.url, upstream=s.url, resource=s.name) as (url, _),
        ratequeue.Client("http://127.0.0.1:1", retry_timeout=0.1, on_unavailable="allow") as cut_off,
        ratequeue.wrap(httpx.Client(), "outer", client=cut_off, lane="acme", cost=lambda *_: 1) as http,
    ):
        http.post(url + PATH, json=CHAT).raise_for_status()
        assert bills(s) == {"acme": (1, ONE_CALL)}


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
    assert not any(name.startswith("ratequeue-") for name in elsewhere.account.counts()["last"]["headers"])
