"""``wrap_pool`` with the real SDKs, a real node and several accounts of the mock provider.

``test_examples.py`` runs this file again with the previous major version of each SDK.
"""

import asyncio

import anthropic
import httpx
import openai
import pytest
from cluster import nowhere
from test_wrap import CHAT, ONE_CALL, SDKS, chat, close, done, drain

import ratequeue
from ratequeue._sync import pool as blocking
from ratequeue._wrap import health

THROTTLED = {"status": 429, "headers": {"retry-after": "50"}, "body": {"error": {"code": "rate_limit_exceeded"}}}
BROKEN = {"status": 500}
POOLED = {name: sdk for name, sdk in SDKS.items() if "gemini" not in name}


@pytest.fixture(autouse=True)
def short_backoff(monkeypatch):
    monkeypatch.setattr(blocking, "BACKOFF_MIN", 0.001)


def pooled(*setups, make=SDKS["openai"].make, **options):
    return ratequeue.wrap_pool({s.name: make(s.url) for s in setups}, client=setups[0].client, **options)


def requests(*setups):
    return [s.account.counts()["requests"] for s in setups]


@pytest.mark.parametrize("sdk", POOLED.values(), ids=POOLED)
def test_a_429_pauses_the_winner_and_the_request_moves_on(sdk, setup):
    east, west = setup(script=[THROTTLED]), setup()

    async def run():
        pool = pooled(east, west, make=sdk.make)
        assert await drain(await done(sdk.call(pool, True)))
        assert (east.stats()["paused"]["cause"], west.charged()) == ("throttled", ONE_CALL)
        assert (await done(sdk.call(pool.with_options(timeout=30), False))).usage
        assert (requests(east, west), west.charged()["requests"]) == ([1, 2], 2)

        west.client.resources.pause(west.name)
        with ratequeue.options(timeout=0), pytest.raises(ratequeue.Rejected) as raised:
            await done(sdk.call(pool, False))
        assert isinstance(raised.value, sdk.error)
        await close(pool)

    asyncio.run(run())


def test_each_deployment_gets_its_own_url_and_key(setup):
    east, plain = setup(script=[BROKEN]), setup()
    clients = {
        east.name.replace("/m", "/{model}"): openai.AzureOpenAI(
            api_key="east", azure_endpoint=east.url, api_version="1"
        ),
        plain.name: openai.OpenAI(api_key="plain", base_url=f"{plain.url}/v1"),
    }
    with ratequeue.wrap_pool(clients, client=east.client, lane="tenant") as pool:
        assert type(pool) is openai.AzureOpenAI
        assert pool.chat.completions.with_raw_response.create(**CHAT).parse().usage
    first, second = (each.account.counts()["last"] for each in (east, plain))
    assert first["target"].endswith("/openai/deployments/m/chat/completions?api-version=1")
    assert second["target"].endswith("/v1/chat/completions")
    assert (first["headers"]["api-key"], second["headers"]["authorization"]) == ("east", "Bearer plain")
    assert "api-key" not in second["headers"]
    assert "tenant" in plain.stats()["lanes"]


def test_the_stream_helper_sends_an_iterator_of_messages_again(setup):
    first, second = setup(script=[BROKEN]), setup()
    lanes = {"lane": lambda request: request.headers["tenant"], "make": SDKS["anthropic"].make}
    arguments = {**CHAT, "messages": iter(CHAT["messages"]), "extra_headers": {"tenant": "a"}}
    with pooled(first, second, **lanes) as pool, pool.messages.stream(**arguments) as stream:
        assert [(lease["lane"], lease["load"]["input"]) for lease in second.client.leases(second.name)] == [("a", 10)]
        assert stream.get_final_text()
    assert second.charged() == ONE_CALL


def test_the_pool_recognizes_the_errors_and_makes_the_retries_of_the_sdk(setup):
    first, last = (setup(script=[BROKEN] * 3 + [{"status": 400}]) for _ in range(2))
    unreachable = setup()
    unreachable.url = nowhere(0)
    with pooled(first, unreachable, last) as pool:
        with pytest.raises(openai.InternalServerError):
            chat(pool, False)
        assert requests(first, last) == [3, 3]
        with pytest.raises(openai.BadRequestError):
            chat(pool, False)
        assert pool.models.list().data == []
        assert requests(first, last) == [5, 3]


def test_a_lease_is_refunded_if_the_sdk_fails_before_it_sends(setup):
    def no_token():
        raise RuntimeError("no token")

    def make(url):
        return openai.AzureOpenAI(azure_ad_token_provider=no_token, azure_endpoint=url, api_version="1")

    only = setup()
    with pooled(only, make=make) as pool, pytest.raises(RuntimeError, match="no token"):
        chat(pool, False)
    assert (only.charged()["output"], requests(only)) == (0, [0])


def test_unsupported_pools():
    settings = {"api_key": "mock", "base_url": nowhere(0)}
    with openai.OpenAI(**settings) as one, anthropic.Anthropic(**settings) as other, httpx.Client() as http:
        for targets, message in (
            ({"a": one, "b": other}, "all of openai"),
            ({"a": http}, "use lease.resource"),
            ({}, "invalid pool"),
            ([one], "by resource name"),
        ):
            with pytest.raises(ratequeue.ConfigurationError, match=message):
                ratequeue.wrap_pool(targets)
        with pytest.raises(ratequeue.ConfigurationError, match="wrap_pool"):
            ratequeue.wrap(one, ["a", "b"])


def test_probes_back_off_to_a_minute_and_run_one_at_a_time():
    state = health.Health()
    assert [state.record_failure(0, False) for _ in range(3)] == [False, True, False]
    now = 0
    for interval in (5, 10, 20, 40, 60, 60):
        assert not state.claim_probe(now + interval - 0.1)
        now += interval
        assert (state.claim_probe(now), state.claim_probe(now + 599)) == (True, False)
        state.record_failure(now, True)
    assert state.claim_probe(now + 60)
    state.cancel_probe()
    assert state.claim_probe(now + 60)
