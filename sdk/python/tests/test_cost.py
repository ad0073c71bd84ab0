"""The callbacks ``cost`` and ``on_release``, with Python's types and libraries. ``sdk/conformance`` has the shared cases."""

import asyncio
from decimal import Decimal

import httpx
import pytest
from budgets import CAP, ONE_CALL, spent
from cluster import nowhere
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


def test_the_result_of_cost_may_be_a_decimal(priced):
    s = priced()
    assert (post(s, cost=lambda *_: Decimal("0.0100001")).cost, spent(s)) == (Decimal("0.010001"), 10_001)


def test_a_result_that_is_not_a_number_leaves_the_prices_as_an_estimate(priced, caplog):
    assert millionths(post(priced(), cost=lambda *_: float("nan"))) == (ONE_CALL, ONE_CALL)
    assert caplog.text.count("the function cost has failed") == 1


def test_a_signal_between_the_grant_and_the_request_costs_nothing(priced, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    s = priced()
    monkeypatch.setattr("ratequeue._wrap.attempt.Exchange", interrupt)
    with pytest.raises(KeyboardInterrupt):
        post(s)
    assert (s.client.stats(s.name)["held"], spent(s)) == (0, 0)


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


@pytest.mark.parametrize("name", ["cost", "on_release"])
@pytest.mark.parametrize("function", [asyncio.sleep, "0.01"])
def test_a_callback_must_be_a_blocking_function(name, function):
    for limit in (RateQueueTransport, RateQueueAdapter, lambda r, **more: ratequeue.install({nowhere(0): r}, **more)):
        with pytest.raises(ratequeue.ConfigurationError, match=f"{name} is .* not async"):
            limit("r", **{name: function})
