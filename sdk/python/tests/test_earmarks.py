"""Requests wait while the earmarks of running ones fill a budget. ``tests/billing`` has the large bursts."""

import asyncio
import time
from contextlib import contextmanager

import httpx
import pytest
from budgets import CAP, LOAD, ONE_CALL, spent
from test_wrap import CHAT, PATH, SDKS, chat
from virtual_clock import bound

import ratequeue
from ratequeue._core import earmarks

LONG = {**CHAT, "max_tokens": 4000}
"""Can cost two fifths of the cap."""
WHOLE_CAP = {**CHAT, "max_tokens": 10_000}


@pytest.fixture
def priced(priced):
    """Has no small cap on output, under which the load itself would reserve the maximum."""

    def without_small_cap(**settings):
        s = priced(**settings)
        s.client.resources.patch(s.name, {"limits": {"output": None}})
        return s

    return without_small_cap


@contextmanager
def running(s):
    """Holds the lease of a request that has earmarked the whole budget."""
    with s.wrap(httpx.Client()) as http, http.stream("POST", s.url + PATH, json=WHOLE_CAP) as response:
        yield
        response.read()


def burst(s, count):
    async def run():
        async with s.wrap(httpx.AsyncClient()) as http:
            posts = (http.post(s.url + PATH, json=LONG) for _ in range(count))
            return await asyncio.gather(*posts, return_exceptions=True)

    return asyncio.run(run())


def test_long_responses_exceed_the_cap_by_at_most_one(priced):
    s = priced(output=4000, latency_s=0.05)
    errors = [each for each in burst(s, 10) if isinstance(each, Exception)]
    assert [(type(error), error.violated) for error in errors] == [(ratequeue.Rejected, ("cap",))] * 7
    assert CAP < spent(s) == 3 * 40_025


def test_short_responses_all_succeed(priced):
    s = priced(latency_s=0.05)
    assert [response.status_code for response in burst(s, 10)] == [200] * 10
    assert spent(s) == 10 * ONE_CALL


def test_an_earmark_is_no_usage_and_stops_no_acquire(priced, client):
    s = priced()
    with running(s):
        assert spent(s) < CAP / 10
        client.acquire(s.name, LOAD, timeout=0).open().release()


@pytest.mark.simulated
@pytest.mark.parametrize(("timeout", "kind"), [(0, ratequeue.Rejected), (0.3, ratequeue.WaitTimeout)])
@pytest.mark.parametrize("pooled", [False, True])
def test_the_timeout_ends_the_wait(timeout, kind, pooled, priced):
    s = priced()
    original, options = SDKS["openai"].make(s.url), {"timeout": timeout, "on_unavailable": "allow"}
    sdk = ratequeue.wrap_pool({s.name: original}, client=s.client, **options) if pooled else s.wrap(original, **options)
    with sdk, running(s):
        began = time.monotonic()
        with pytest.raises(kind, match="earmarked") as raised:
            chat(sdk, False)
        assert timeout <= time.monotonic() - began < bound(timeout + 1)
        assert (raised.value.budget, raised.value.violated) == (s.budget, ("earmark:cap",))
        with ratequeue.options(metadata={"user": "other"}):
            chat(sdk, False)
    assert s.account.counts()["requests"] == 2


@pytest.mark.simulated
def test_the_wait_can_be_cancelled_and_is_reported(priced):
    s, seen = priced(), []

    async def run():
        async with s.wrap(httpx.AsyncClient(), on_release=seen.append) as http:
            with running(s):
                cancelled, kept = (asyncio.ensure_future(http.post(s.url + PATH, json=CHAT)) for _ in range(2))
                await asyncio.sleep(0.6)
                cancelled.cancel()
                await asyncio.wait([cancelled])
            await kept

    asyncio.run(run())
    assert [info.waited > 0.1 for info in seen] == [True]
    assert (s.charged()["requests"], spent(s)) == (2, 2 * ONE_CALL)


@pytest.mark.parametrize(("waited", "longest"), [(0, 0.1), (8, 2), (100, 5), (599.9, 0.1)])
def test_pauses_grow_with_the_wait(waited, longest):
    rejection = ratequeue.Rejected("", retry_after=0.1, violated=["earmark:cap"])
    for _ in range(50):
        [sleep] = earmarks.pause(rejection, None, waited)
        assert longest / 2 <= sleep.seconds <= longest + 1e-9
    with pytest.raises(ratequeue.WaitTimeout, match="600 s"):
        list(earmarks.pause(rejection, None, 600))
