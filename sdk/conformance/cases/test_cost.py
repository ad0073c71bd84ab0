"""The callbacks `cost`, which prices a request, and `on_release`, which receives its figures."""

import pytest
from driver.chats import (
    ANTHROPIC,
    CHAT,
    CLOSED_PORT,
    OPENAI,
    encoded,
    message_start,
    open_stream,
    reply,
    stream,
    text,
    usage,
)
from driver.client import Client
from driver.limited import LIBRARIES
from driver.meters import COUNTERS, ONE_CHAT, PRICES, Bill, bill_of, create_priced, create_template, per_day
from driver.worker import Callback
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.integrations(*LIBRARIES)]

DOUBLE = {"input": 2, "output": 20}
"""Twice the resource's prices, in millionths for a token."""


def figures(on_release, count=1):
    """Waits for the calls of `on_release`, and returns the argument of each."""
    eventually("on_release is called", lambda: len(on_release.calls) >= count)
    assert len(on_release.calls) == count
    return [info for [info] in on_release.calls]


def reported_bill(info):
    cost, estimated = (round(info[field] * 10**6) for field in ("cost", "estimated_cost"))
    return Bill(cost - estimated, estimated)


def test_cost_gets_the_model_the_billed_units_and_the_details(via, node, account):
    tokens = usage(10, 20, prompt_tokens_details={"cached_tokens": 4}, inference_geo="us")
    provider = account(script=[reply({**tokens, "model": "m-2027", "service_tier": "flex"}, headers={"X-Route": "b"})])
    name, cost, on_release = create_priced(node), Callback(returns="0.0125"), Callback()
    assert via.limit(node.url, name, provider.url, cost=cost, on_release=on_release).status(OPENAI, CHAT) == 200
    assert bill_of(node, name) == reported_bill(*figures(on_release)) == Bill(12_500)

    [(model, units, details)] = cost.calls
    assert (model, units) == ("m", {"input": 6, "cache_read": 4, "cache_write": 0, "output": 20})
    assert details.pop("headers")["x-route"] == "b"
    assert details == {"service_tier": "flex", "region": "us", "model": "m-2027", "status": 200, **tokens}


def test_the_region_of_a_stream_is_that_of_its_first_event(via, node, account):
    events = message_start(5, inference_geo="us"), {"type": "message_delta", "usage": {"output_tokens": 7}}
    name, cost = create_priced(node), Callback()
    http = via.limit(node.url, name, account(script=[stream(*events)]).url, cost=cost)
    assert [http.status(ANTHROPIC, CHAT) for _ in range(2)] == [200, 200]
    assert [details.get("region") for _, _, details in cost.calls] == ["us", None]


@pytest.mark.parametrize(
    ("result", "spend"),
    [("0.01", 10_000), ("0.0100001", 10_001), ((0.1 + 0.2) / 100, 3000), (1.1e-6, 2), (0, 0), (None, ONE_CHAT)],
)
def test_the_result_of_cost_is_whole_currency_or_leaves_the_prices(via, node, account, result, spend):
    name, on_release = create_priced(node), Callback()
    http = via.limit(node.url, name, account().url, cost=Callback(returns=result), on_release=on_release)
    assert http.status(OPENAI, CHAT) == 200
    assert bill_of(node, name) == reported_bill(*figures(on_release)) == Bill(spend)
    assert http.settled_warnings() == []


@pytest.mark.parametrize("result", ["an exception", -1, 1e10, 10**30, "", "$1", True, {}], ids=repr)
def test_if_cost_fails_the_prices_apply_as_an_estimate(via, node, account, result):
    name, cost, on_release = create_priced(node), Callback(result, raises=result == "an exception"), Callback()
    http = via.limit(node.url, name, account().url, cost=cost, on_release=on_release)
    assert [http.status(OPENAI, CHAT) for _ in range(2)] == [200, 200]
    assert bill_of(node, name) == Bill(estimated=2 * ONE_CHAT)
    assert list(map(reported_bill, figures(on_release, 2))) == [Bill(estimated=ONE_CHAT)] * 2
    assert ["cost" in warning and "failed" in warning for warning in http.settled_warnings()] == [True]


def test_only_the_cost_of_guessed_units_is_an_estimate(via, node, account):
    name, on_release, delta = create_priced(node), Callback(), {"delta": {"text": "abcd" * 50}}
    provider = account(script=[open_stream(message_start(900, output_tokens=0), delta)])
    http = via.limit(node.url, name, provider.url, cost=Callback(prices=DOUBLE), on_release=on_release)
    response = http.send(ANTHROPIC, CHAT)
    response.read(until=encoded(delta))
    response.close()
    [info] = figures(on_release)
    assert bill_of(node, name) == reported_bill(info) == Bill(measured=1800, estimated=1000)
    assert info["usage"] == {"input": 900, "output": 50}


@pytest.mark.parametrize("load", [{}, {"load": 1}, {"load": 500}], ids=str)
def test_cost_needs_no_prices_and_sees_the_tokens_whatever_the_load(via, node, account, load):
    name, on_release = node.create(usage_days=2), Callback()
    http = via.limit(node.url, name, account().url, cost=Callback(prices=DOUBLE), on_release=on_release, **load)
    assert http.status(OPENAI, CHAT) == 200
    assert bill_of(node, name) == reported_bill(*figures(on_release)) == Bill(2 * ONE_CHAT)


def test_cost_prices_other_endpoints_and_a_stopped_stream_under_a_load_of_one(via, node, account):
    name, provider = node.create(usage_days=2), account(script=[reply(usage(10, 20)), open_stream(text(1))])
    http = via.limit(node.url, name, provider.url, cost=Callback(prices=DOUBLE), load=1, provider="openai")
    assert http.status("/v1/images/generations", CHAT) == 200
    assert bill_of(node, name) == Bill(2 * ONE_CHAT)

    # The guess has the prompt, and the usual 200 tokens of output.
    http.send(OPENAI, {**CHAT, "stream": True}).close()
    assert bill_of(node, name) == Bill(2 * ONE_CHAT, estimated=4020)


def test_an_error_and_an_unsent_request_have_no_cost(via, node, account):
    name, on_release = create_priced(node), Callback()
    for upstream, status in ((account(script=[{"status": 400}]).url, 400), (CLOSED_PORT, "TransportError")):
        http = via.limit(node.url, name, upstream, cost=Callback(returns=1), on_release=on_release)
        assert http.status(OPENAI, CHAT) == status
    assert bill_of(node, name) == Bill()
    assert [info["cost"] for info in figures(on_release, 2)] == [0, 0]


@pytest.mark.parametrize("background_release", [False, True])
def test_on_release_gets_the_figures_of_each_request(via, node, account, background_release):
    budget = create_template(node, limits={"cap": per_day(100_000, "spend")}).removesuffix("m")
    name = node.create(limits=COUNTERS, prices=PRICES, budgets=[budget + "{lane}"])
    client, on_release = Client(via.worker, node.url, background_release=background_release), Callback()
    http = via.limit(client, name, account().url, on_release=on_release)

    # TypeScript batches the acquires of so many concurrent requests.
    users = [f"user {number:02}" for number in range(40)]
    with via.worker.simultaneously():
        requests = [http.start_send(OPENAI, CHAT, enclosing={"lane": it, "metadata": {"user": it}}) for it in users]
    for read in [request.result().start_read() for request in requests]:
        read.result()
    client.call("flush")

    for user, info in zip(users, sorted(figures(on_release, 40), key=lambda info: info["lane"]), strict=True):
        [(budget_name, status)] = info.pop("budgets").items()
        assert budget_name == budget + user.replace(" ", "%20")
        assert (status["cap"]["remaining"], status["cap"]["quota"]) == (100_000 - ONE_CHAT, 100_000)
        lease = {"resource": name, "model": "m", "lane": user, "metadata": {"user": user}, "waited_ms": 0}
        assert info == {**lease, "usage": {"input": 10, "output": 20}, "cost": ONE_CHAT / 10**6, "estimated_cost": 0}


@pytest.mark.parametrize("has_node", [True, False], ids=["without prices", "in an outage"])
def test_without_a_spend_on_release_has_the_usage_but_no_cost(via, node, account, has_node):
    client = Client(via.worker, node.url if has_node else CLOSED_PORT, on_unavailable="allow", retry_timeout_ms=2000)
    on_release = Callback()
    http = via.limit(client, node.create(limits=COUNTERS), account().url, lane="acme", on_release=on_release)
    assert http.status(OPENAI, CHAT) == 200
    [info] = figures(on_release)
    assert (info["lane"], info["usage"], info["budgets"]) == ("acme", {"input": 10, "output": 20}, {})
    assert (info.get("cost"), info.get("estimated_cost")) == (None, None)


def test_on_release_is_called_once_a_failing_release_is_settled(via, node, account, scripted):
    def respond(request):
        releases = len(scripted.received("release")) if request.kind == "release" else 0
        if releases > 2:
            return "403 forbidden"
        response = request.forward(node.url)
        return "503 unknown-outcome" if releases == 1 else response

    on_release = Callback()
    http = via.limit(scripted.node(respond), create_priced(node), account().url, on_release=on_release)
    for count, cost in ((1, ONE_CHAT / 10**6), (2, None)):
        assert http.status(OPENAI, CHAT) == 200
        assert figures(on_release, count)[-1].get("cost") == cost
