"""The callbacks ``cost`` and ``on_release``."""

import asyncio
import json
from decimal import Decimal

import anthropic
import httpx
import pytest
from budgets import CACHED, CAP, ONE_CALL, spent
from cluster import nowhere
from gateway import gateway, problem
from test_install import each_post, settled
from test_wrap import BUSY, CHAT, PATH, SDKS, chat
from waiting import eventually

import ratequeue
import ratequeue.aio
from ratequeue._wrap import context
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.requests_adapter import RateQueueAdapter


def post(s, **options):
    """Sends one request, and returns the argument of ``on_release``."""
    seen = []
    with s.wrap(httpx.Client(), on_release=seen.append, **options) as http:
        http.post(s.url + PATH, json=CHAT)
    [info] = seen
    return info


def millionths(info):
    return info.cost * 10**6, info.estimated_cost * 10**6


def test_cost_gets_the_model_the_billed_usage_and_the_details(priced):
    body, calls = {**CACHED, "model": "m-2027", "service_tier": "flex"}, []
    s = priced(script=[{"status": 200, "headers": {"X-Route": "b"}, "body": body}])
    info = post(s, cost=lambda *arguments: calls.append(arguments) or "0.004")
    [(model, usage, details)] = calls
    assert (model, usage) == ("m", {"input": 200, "cache_read": 800, "cache_write": 0, "output": 100})
    assert (details.model, details.service_tier, details.usage) == ("m-2027", "flex", CACHED["usage"])
    assert (details.status, details.headers["x-route"]) == (200, "b")
    assert (millionths(info), spent(s)) == ((4000, 0), 4000)


@pytest.mark.parametrize(
    ("result", "spend"),
    [(Decimal("0.0100001"), 10_001), ("0.01", 10_000), (0.01 + 0.02 + 1e-18, 30_000), (0, 0), (None, ONE_CALL)],
)
def test_its_result_is_whole_currency_or_leaves_the_prices(result, spend, priced):
    s = priced()
    assert (millionths(post(s, cost=lambda *_: result)), spent(s)) == ((spend, 0), spend)


@pytest.mark.parametrize("result", [LookupError, -1, float("nan"), True, "free", {}, 10**30])
def test_if_it_fails_the_prices_apply_as_an_estimate(result, priced, caplog):
    def cost(*_):
        if result is LookupError:
            raise LookupError("no such model")
        return result

    s = priced()
    assert [millionths(post(s, cost=cost)) for _ in range(2)] == [(ONE_CALL, ONE_CALL)] * 2
    assert caplog.text.count("the function cost has failed") == 1


def test_the_region_of_a_stream_is_that_of_its_first_event(priced):
    start = {"type": "message_start", "message": {"usage": {"input_tokens": 5, "inference_geo": "us"}}}
    end = {"type": "message_delta", "usage": {"output_tokens": 7}}
    chunks = [{"text": f"data: {json.dumps(event)}\n\n"} for event in (start, end)]
    s, regions = (
        priced(script=[{"status": 200, "headers": {"content-type": "text/event-stream"}, "chunks": chunks}]),
        [],
    )
    with s.wrap(httpx.Client(), cost=lambda model, usage, details: regions.append(details.region)) as http:
        for _ in range(2):
            http.post(s.url + "/v1/messages", json=CHAT)
    assert regions == ["us", None]


@pytest.mark.simulated
def test_only_the_price_of_guessed_units_is_an_estimate(priced):
    s, seen = priced(latency_s=2), []

    def cost(model, usage, details):
        return Decimal(usage["input"] * 1000 + usage["output"]) / 10**6

    original = anthropic.Anthropic(api_key="mock", base_url=s.url)
    with s.wrap(original, cost=cost, on_release=seen.append) as sdk, sdk.messages.create(**CHAT, stream=True) as stream:
        next(event for event in stream if event.type == "content_block_delta")
    [(spend, estimated)] = map(millionths, seen)
    assert (spend - estimated, estimated) == (10_000, seen[0].usage["output"])
    assert estimated > 0


def test_an_error_and_an_unsent_request_are_not_priced(priced, client):
    s, seen = priced(script=[{"status": 400}]), []
    options = {"client": client, "cost": lambda *_: 1, "on_release": seen.append}
    with ratequeue.wrap(httpx.Client(), s.name, **options) as http:
        http.post(s.url + PATH, json=CHAT)
        with pytest.raises(httpx.ConnectError):
            http.post(nowhere(0) + PATH, json=CHAT)
    assert ([info.cost for info in seen], spent(s)) == ([0, 0], 0)


def test_a_signal_between_the_grant_and_the_request_costs_nothing(priced, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    s = priced()
    monkeypatch.setattr("ratequeue._wrap.attempt.Exchange", interrupt)
    with pytest.raises(KeyboardInterrupt):
        post(s)
    assert (s.client.stats(s.name)["held"], spent(s)) == (0, 0)


@pytest.mark.parametrize("load", [None, 1, 500])
def test_cost_needs_no_prices_and_sees_the_usage_whatever_the_load(load, setup):
    s = setup()
    s.client.resources.put(s.name, {"limits": {"slots": {"kind": "concurrency", "quota": 1}}, "usage_days": 2})
    info = post(s, load=load, cost=lambda model, usage, details: usage["output"])
    assert (info.cost, [row["spend"] for row in s.client.daily_usage(prefix=s.name)]) == (20, [20 * 10**6])


@each_post
def test_on_release_gets_the_figures_of_a_request(post, priced):
    s, seen = priced(), []
    s.client.resources.set_usage(s.prefix + "ann", {"cap": 1000})
    with s.install(on_release=seen.append), ratequeue.options(lane="a b", metadata={"user": "ann"}):
        post(s.url + PATH, CHAT)
    eventually("on_release is called", lambda: seen)
    [info] = seen
    assert (info.resource, info.model, info.lane, info.metadata) == (s.name, "m", "a b", {"user": "ann"})
    assert (millionths(info), info.usage) == ((ONE_CALL, 0), {"input": 10, "output": 20})
    status = info.budgets[s.prefix + "ann"]["cap"]
    assert (status.remaining, status.quota) == (CAP - 1000 - ONE_CALL, CAP)


def test_in_a_batch_each_callback_has_the_figures_and_the_options_of_its_request(priced, ratequeue_node):
    s, seen, users = priced(), {}, [f"u{number}" for number in range(8)]

    def record(info):
        seen[context.current.get()["metadata"]["user"]] = {
            name: it["cap"].remaining for name, it in info.budgets.items()
        }

    async def post(http, user):
        with ratequeue.options(metadata={"user": user}):
            await http.post(s.url + PATH, json=CHAT)

    async def run():
        async with (
            ratequeue.aio.AsyncClient(ratequeue_node.url, background_release=True) as client,
            ratequeue.wrap(httpx.AsyncClient(), s.name, client=client, on_release=record) as http,
        ):
            await asyncio.gather(*(post(http, user) for user in users))

    asyncio.run(run())
    assert seen == {user: {s.prefix + user: CAP - ONE_CALL} for user in users}


def test_every_callback_is_called_for_each_attempt_although_one_fails(priced, caplog):
    s, outer, inner = priced(script=[BUSY]), [], []
    with (
        s.wrap(SDKS["openai"].make(s.url), on_release=outer.append) as sdk,
        ratequeue.options(on_release=lambda info: 1 / 0),
        ratequeue.options(on_release=inner.append),
    ):
        assert chat(sdk, False).usage
    assert [millionths(info) for info in outer] == [(0, 0), (ONE_CALL, 0)]
    assert (inner, caplog.text.count("on_release has failed")) == (outer, 2)


def test_a_callback_may_send_a_limited_request(priced):
    s, statuses = priced(), []

    def notify(info):
        if info.lane == "acme":
            with ratequeue.options(lane="notices"):
                statuses.append(http.post(s.url + PATH, json=CHAT).status_code)

    with s.install(on_release=notify), httpx.Client() as http, ratequeue.options(lane="acme"):
        http.post(s.url + PATH, json=CHAT)
    assert (statuses, settled(s)["requests"], spent(s)) == ([200], 2, 2 * ONE_CALL)


@pytest.mark.simulated
def test_there_is_no_cost_without_prices_or_a_node(setup):
    s = setup()
    info = post(s)
    assert (info.cost, info.estimated_cost, info.usage, info.budgets) == (None, None, {"input": 10, "output": 20}, {})
    with ratequeue.Client(nowhere(0), on_unavailable="allow", retry_timeout=0.05) as s.client:
        assert post(s).cost is None


def test_a_release_that_fails_is_reported_once_it_is_settled(priced, ratequeue_node):
    s, seen = priced(), []
    with (
        gateway(ratequeue_node.url) as proxy,
        ratequeue.Client(proxy.url) as worker,
        ratequeue.wrap(httpx.Client(), s.name, client=worker, on_release=seen.append) as http,
    ):
        proxy.loses = lambda request: request.action == "release" and len(proxy.bodies("release")) == 1
        http.post(s.url + PATH, json=CHAT)
        proxy.intercept = lambda request: problem(403, "forbidden") if request.action == "release" else None
        http.post(s.url + PATH, json=CHAT)
    assert [info.cost for info in seen] == [Decimal("0.000225"), None]


@pytest.mark.parametrize("name", ["cost", "on_release"])
@pytest.mark.parametrize("function", [asyncio.sleep, "0.01"])
def test_a_callback_must_be_a_blocking_function(name, function):
    for limit in (RateQueueTransport, RateQueueAdapter, lambda r, **more: ratequeue.install({nowhere(0): r}, **more)):
        with pytest.raises(ratequeue.ConfigurationError, match=f"{name} is .* not async"):
            limit("r", **{name: function})
