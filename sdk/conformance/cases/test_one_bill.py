"""A request that passes several layers, or a package and the proxy, is billed once."""

from contextlib import ExitStack

import pytest
from driver.chats import CHAT, OPENAI
from driver.client import Client
from driver.limited import LIBRARIES
from driver.meters import COUNTERS, ONE_CHAT, create_priced, usage_rows
from driver.tenants import Tenants, own_headers
from driver.worker import Callback, Failure, as_done
from proxies import proxy
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.integrations(*LIBRARIES)]

STREAM = {**CHAT, "stream": True}
LOAD = {"input": 100, "output": 0}


@pytest.fixture
def client(via, node):
    return Client(via.worker, node.url)


@pytest.fixture
def tenants(node):
    return Tenants(node)


@pytest.fixture
def start_proxy(node):
    """Starts a proxy, and returns its URL."""
    with ExitStack() as stack:
        yield lambda resource, upstream, **flags: stack.enter_context(
            proxy(url=node.url, resource=resource, upstream=upstream, **flags)
        )[0]


def create_unpriced(node):
    return node.create(limits=COUNTERS, usage_days=2)


def bills(node, name):
    """Returns the number of leases and the spend of each lane."""
    node.await_stats(name, held=0)
    return {row["lane"]: (row["leases"], row.get("spend", 0)) for row in usage_rows(node, name)}


def assert_streams(limited):
    """Asserts that a stream arrives complete, and without the usage that a layer has asked for."""
    response = limited.send(OPENAI, STREAM)
    body = response.read()
    assert (response.status, body.count(b"abc"), b'"usage"' in body) == (200, 20, False)


def test_only_the_outer_lease_is_billed_and_each_budget_is_charged_once(via, client, node, account, tenants):
    outer, inner, url = tenants.create_resource("{lane}"), tenants.create_resource("{lane}", "all"), account().url
    via.limit(client, inner, url, install=True)
    assert_streams(via.limit(client, outer, url, lane="acme"))
    assert (bills(node, outer), bills(node, inner)) == ({"acme": (1, ONE_CHAT)}, {"acme": (1, 0)})
    assert (tenants.spent("acme"), tenants.spent("all")) == (ONE_CHAT, ONE_CHAT)


@pytest.mark.parametrize("lane", [None, "acme"])
def test_an_outer_lease_without_prices_leaves_the_bill_to_the_inner_one(via, client, node, account, lane):
    outer, inner, url = create_unpriced(node), create_priced(node), account().url
    via.limit(client, inner, url, install=True)
    assert_streams(via.limit(client, outer, url, lane=lane))
    assert (bills(node, outer), bills(node, inner)) == ({lane or "default": (1, 0)}, {lane or "default": (1, ONE_CHAT)})


@pytest.mark.parametrize("through", ["layer", "proxy"])
def test_a_cost_without_prices_leaves_the_bill_to_a_priced_lease(via, client, node, account, start_proxy, through):
    outer, inner, url = create_unpriced(node), create_priced(node), account().url
    if through == "proxy":
        url = start_proxy(inner, url)
    else:
        via.limit(client, inner, url, install=True)
    for amount in (1, None, 1):
        assert via.limit(client, outer, url, cost=Callback(amount)).status(OPENAI, CHAT) == 200
    assert (bills(node, outer), bills(node, inner)) == ({"default": (3, 0)}, {"default": (3, 3 * ONE_CHAT)})


def test_of_two_costs_without_prices_the_outer_one_is_billed(via, client, node, account):
    outer, inner, url = create_unpriced(node), create_unpriced(node), account().url
    via.limit(client, inner, url, install=True, cost=Callback(2))
    assert via.limit(client, outer, url, cost=Callback(1)).status(OPENAI, CHAT) == 200
    assert (bills(node, outer), bills(node, inner)) == ({"default": (1, 10**6)}, {"default": (1, 0)})


def test_a_request_inside_an_acquire_of_its_own_priced_resource_fails(via, client, node, account):
    name, provider = create_priced(node), account()
    limited = via.limit(client, name, provider.url)
    with client.acquire(name, load=LOAD) as own, client.acquire(create_priced(node), load=LOAD, inside=own) as other:
        for block in (own, other):
            with pytest.raises(Failure, match=r"ConfigurationError: .*billed twice"):
                limited.send(OPENAI, CHAT, inside=block)
        assert provider.counts()["requests"] == 0
        assert limited.status(OPENAI, CHAT) == 200, "beside the blocks"
        own.call("release")
        assert limited.status(OPENAI, CHAT, inside=other) == 200


def test_a_request_inside_an_acquire_of_its_own_resource_without_prices_is_served(via, client, node, account):
    name = create_unpriced(node)
    with client.acquire(name, load=LOAD) as own:
        assert via.limit(client, name, account().url).status(OPENAI, CHAT, inside=own) == 200


def test_the_proxy_learns_the_tenant_and_does_not_bill_again(via, client, node, account, tenants, start_proxy):
    outer, inner, provider = tenants.create_resource("{lane}"), tenants.create_resource("{lane}", "all"), account()
    limited = via.limit(client, outer, start_proxy(inner, provider.url), lane="acme")
    for sent in (1, 2):
        assert_streams(limited)
        assert (provider.counts()["requests"], own_headers(provider.counts()["last"])) == (sent, [])
    assert (bills(node, outer), bills(node, inner)) == ({"acme": (2, 2 * ONE_CHAT)}, {"acme": (2, 0)})
    assert (tenants.spent("acme"), tenants.spent("all")) == (2 * ONE_CHAT, 2 * ONE_CHAT)


def test_the_first_request_names_its_tenant_to_a_proxy_that_does_not_need_it(
    via, client, node, account, tenants, start_proxy
):
    inner, provider = tenants.create_resource("{lane=default}"), account()
    limited = via.limit(client, create_unpriced(node), start_proxy(inner, provider.url), install=True, lane="acme")
    assert limited.status(OPENAI, CHAT) == 200
    assert bills(node, inner) == {"acme": (1, ONE_CHAT)}
    assert "tenant-withheld" not in provider.counts()["last"]["headers"]


def test_two_layers_reach_a_new_proxy_with_one_lease_each(via, client, node, account, tenants, start_proxy):
    outer, inner, last = (tenants.create_resource(each) for each in ("{lane}", "{lane}", "{lane=default}"))
    provider = account()
    url = start_proxy(last, provider.url)
    via.limit(client, inner, url, install=True)
    assert via.limit(client, outer, url).status(OPENAI, CHAT, headers={"RateQueue-Lane": "acme"}) == 200
    assert [bills(node, each) for each in (outer, inner, last)] == [{"acme": (1, each)} for each in (ONE_CHAT, 0, 0)]
    assert "tenant-withheld" not in provider.counts()["last"]["headers"]


@pytest.mark.parametrize("lane", [None, "acme"])
def test_a_package_and_a_proxy_with_the_same_resource_take_one_lease(via, client, node, account, start_proxy, lane):
    name = node.create(slots=1, usage_days=2)
    url = start_proxy(name, account().url, wait="2s")
    # The provider's host is only a key of the table. The variable moves its entry to the proxy.
    limited = via.limit(client, name, "https://api.openai.com", install=True, lane=lane)
    via.worker.set_variables(OPENAI_BASE_URL=f"{url}/v1")
    limited.url = url
    with via.worker.simultaneously():
        requests = [limited.start_send(OPENAI, CHAT) for _ in range(3)]
    for request in as_done(requests):
        assert request.result().status == 200
        request.result().skip()
    assert bills(node, name) == {lane or "default": (3, 0)}


def test_only_a_request_that_has_a_tenant_and_can_be_resent_is_marked(via, client, node, account):
    name, provider = node.create(), account()

    def is_marked(lane, **request):
        assert via.limit(client, name, provider.url, lane=lane).status("/v1/files", "upload", **request) == 200
        return "tenant-withheld" in provider.counts()["last"]["headers"]

    assert [is_marked("acme"), is_marked(None), is_marked("acme", streamed=True)] == [True, False, False]


def test_a_request_that_the_proxy_has_billed_is_released_as_paid(via, client, node, account, tenants, start_proxy):
    name, on_release = tenants.create_resource("all"), Callback()
    limited = via.limit(client, name, start_proxy(name, account().url, ignore_headers=True), on_release=on_release)
    assert [limited.status(OPENAI, CHAT) for _ in range(2)] == [200, 200]
    assert (bills(node, name), tenants.spent("all")) == ({"default": (4, 2 * ONE_CHAT)}, 2 * ONE_CHAT)
    eventually("both releases are reported", lambda: len(on_release.calls) == 2)
    assert [info["cost"] for (info,) in on_release.calls] == [0, 0]


def test_a_request_without_a_lease_leaves_the_bill_to_the_proxy(via, node, scripted, account, tenants, start_proxy):
    name = tenants.create_resource("{lane}")
    partitioned = Client(via.worker, scripted.down(), retry_timeout_ms=100, on_unavailable="allow")
    limited = via.limit(partitioned, "outer", start_proxy(name, account().url), lane="acme", cost=Callback(1))
    assert limited.status(OPENAI, CHAT) == 200
    assert bills(node, name) == {"acme": (1, ONE_CHAT)}
