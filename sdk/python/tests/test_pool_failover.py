"""``wrap_pool`` with a broken deployment, credentials that belong to one origin, and models that differ."""

import asyncio
import json
import logging
from concurrent.futures import ThreadPoolExecutor

import anthropic
import httpx2
import openai
import pytest
from test_wrap import CHAT, SDKS, chat, close, done
from test_wrap_pool import BROKEN, THROTTLED, pooled, requests, short_backoff  # noqa: F401
from waiting import eventually

import ratequeue
from ratequeue._wrap import health

FAULTS = {"hung": {"end": "hang"}, "500": BROKEN, "401": {"status": 401}}
HEALTHY = {"output": 20, "latency_s": 0, "token_s": 0}
SLOT = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}


@pytest.fixture
def skip_time(client):
    """Returns a function that moves the health clock forward. That clock stands still otherwise."""
    now = [0.0]
    claim, record = health.Health.claim_probe, health.Health.record_failure
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(health.Health, "claim_probe", lambda self, _: claim(self, now[0]))
        patch.setattr(health.Health, "record_failure", lambda self, _, is_probe: record(self, now[0], is_probe))
        yield lambda seconds: now.__setitem__(0, now[0] + seconds)


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


@pytest.mark.simulated
@pytest.mark.parametrize("name", ["openai", "anthropic-async"])
@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_no_call_fails_with_one_broken_deployment_of_three(name, fault, setup, skip_time, caplog):
    deployments = broken, *healthy = [setup(script=[fault] * 50), setup(), setup()]
    for each in healthy:
        each.client.resources.patch(each.name, SLOT)
    sdk = SDKS[name]

    async def run():
        make = lambda url: sdk.make(url).with_options(timeout=1 if url == broken.url else 60)  # noqa: E731
        pool = pooled(*deployments, make=make)

        async def calls(count):
            """Makes concurrent calls, which keep the healthy deployments busy. Returns the broken one's requests."""
            if "async" in name:
                responses = await asyncio.gather(*(sdk.call(pool, False) for _ in range(count)))
            else:
                with ThreadPoolExecutor(count) as threads:
                    responses = list(threads.map(lambda _: sdk.call(pool, False), range(count)))
            assert all(response.usage for response in responses)
            return requests(broken)[0]

        assert [await calls(count) for count in (1, 1, 8)] == [1, 2, 2]
        skip_time(5)
        assert await calls(8) == 3, "one probe"
        skip_time(9)
        assert await calls(8) == 3, "the interval has doubled"
        broken.account.reset(**HEALTHY)
        skip_time(1)
        assert [await calls(1) for _ in range(3)] == [1, 2, 3]
        await close(pool)

    asyncio.run(run())
    assert sum(requests(*healthy)) == 26
    assert sum(f"{broken.name} keeps failing" in each for each in warnings(caplog)) == 1


@pytest.mark.parametrize("name", ["openai", "openai-async"])
def test_a_backlog_skips_a_deployment_that_went_down_while_it_waited(name, setup, skip_time):
    broken, healthy = setup(script=[BROKEN] * 20), setup()
    for each in (broken, healthy):
        each.client.resources.patch(each.name, SLOT)
        each.client.resources.pause(each.name)

    async def run():
        pool = pooled(broken, healthy, make=SDKS[name].make)
        with ThreadPoolExecutor(10) as threads:
            start = asyncio.ensure_future if "async" in name else asyncio.wrap_future
            calls = [
                start(chat(pool, False) if "async" in name else threads.submit(chat, pool, False)) for _ in range(10)
            ]
            await asyncio.to_thread(eventually, "all wait", lambda: broken.stats()["queue_depth"] == 10)
            broken.client.resources.resume(broken.name)
            await asyncio.to_thread(eventually, "all moved on", lambda: broken.stats()["queue_depth"] == 0)
            healthy.client.resources.resume(healthy.name)
            assert all(response.usage for response in await asyncio.gather(*calls))
        await close(pool)

    asyncio.run(run())
    # A slot is freed just before its failure is recorded, so a third request may get through.
    assert requests(broken, healthy) in ([2, 10], [3, 10])
    assert broken.charged()["output"] == 0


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


@pytest.mark.parametrize(("status", "moves"), [(400, 0), (401, 1), (402, 1), (403, 1), (404, 1), (413, 0), (422, 0)])
def test_only_an_error_of_the_deployment_moves_a_request_on(status, moves, setup):
    first, second = setup(script=[{"status": status}]), setup(script=[{"status": 400}])
    with pooled(first, second) as pool, pytest.raises(openai.APIStatusError):
        chat(pool, False)
    assert requests(first, second) == [1, moves]


def test_a_token_provider_that_raises_moves_the_request_on(setup, caplog):
    def no_token():
        raise RuntimeError("secret")

    east, plain = setup(), setup()
    azure = openai.AzureOpenAI(azure_ad_token_provider=no_token, azure_endpoint=east.url, api_version="1")
    with ratequeue.wrap_pool(
        {east.name: azure, plain.name: SDKS["openai"].make(plain.url)}, client=east.client
    ) as pool:
        assert chat(pool, False).usage
    assert warnings(caplog) == [f"deployment {east.name} failed (RuntimeError)"]


def test_a_revoked_key_does_not_hide_a_retryable_error(setup):
    flaky, revoked = setup(script=[BROKEN]), setup(script=[FAULTS["401"]])
    with pooled(flaky, revoked) as pool:
        assert chat(pool, False).usage
    assert requests(flaky, revoked) == [2, 1]


def test_a_deployment_that_is_down_is_the_last_resort(setup, skip_time):
    down, up = setup(script=[BROKEN] * 2), setup()
    with pooled(down, up, timeout=0) as pool:
        assert all(chat(pool, False).usage for _ in range(2))
        up.account.reset(script=[THROTTLED])
        with pytest.raises(openai.RateLimitError):
            chat(pool.with_options(max_retries=0), False)
        assert requests(down) == [2], "a 429 is waited out"
        assert chat(pool, False).usage
    assert requests(down) == [3]


@pytest.mark.parametrize(("code", "tried"), [("rate_limit_exceeded", 4), ("insufficient_quota", 2)])
def test_a_429_counts_as_a_failure_only_if_it_does_not_pause(code, tried, setup, skip_time):
    first, second = setup(script=[{**THROTTLED, "body": {"error": {"code": code}}}] * 4), setup()
    with pooled(first, second) as pool:
        for _ in range(4):
            chat(pool, False)
            first.client.resources.resume(first.name)
    assert requests(first) == [tried]


def test_the_applications_own_deadline_counts_as_a_failure(setup, skip_time):
    hung, healthy = setup(script=[FAULTS["hung"]] * 3), setup()

    async def run():
        async with pooled(hung, healthy, make=SDKS["openai-async"].make) as pool:
            for count in (1, 2):
                call = asyncio.ensure_future(chat(pool, False))
                await asyncio.to_thread(eventually, "it arrives", lambda count=count: requests(hung) == [count])
                call.cancel()
                await asyncio.wait([call])
            assert (await done(chat(pool, False))).usage

    asyncio.run(run())
    assert requests(hung, healthy) == [2, 1]


@pytest.mark.parametrize("options", [{}, {"isolate": False}])
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_credentials_stay_with_their_origin(options, host, setup):
    isolate = not options
    first, second = setup(script=[BROKEN]), setup()
    second.url = second.url.replace("127.0.0.1", host)
    with pooled(first, second, **options) as pool:
        copy = pool.with_options(
            api_key="only-1", default_headers={"Helicone-Auth": "only-2"}, default_query={"subscription-key": "only-3"}
        )
        headers = {"Ocp-Apim-Subscription-Key": "only-4", "X-Tenant": "only-5", "traceparent": "00-1"}
        copy.chat.completions.with_raw_response.create(**CHAT, extra_headers=headers, extra_query={"sig": "only-6"})
    own, other = (each.account.counts()["last"] for each in (first, second))
    is_foreign = host == "localhost"
    assert json.dumps(own).count("only-") == 6
    assert json.dumps(other).count("only-") == (0 if isolate and is_foreign else 6)
    assert other["headers"]["traceparent"] == "00-1"
    assert other["headers"]["authorization"] == ("Bearer mock" if isolate and is_foreign else "Bearer only-1")


@pytest.mark.parametrize("options", [{}, {"isolate": False}])
def test_the_credentials_of_an_http_client_stay_with_their_origin(options, setup):
    isolate = not options
    first, second = setup(script=[BROKEN]), setup()
    second.url = second.url.replace("127.0.0.1", "localhost")
    headers = {"Helicone-Auth": "only-1", "traceparent": "00-1"}
    with (
        httpx2.Client(headers=headers, params={"sig": "only-2"}, cookies={"a": "only-3"}, auth=("a", "b")) as http,
        pooled(first, second, **options) as pool,
    ):
        chat(pool.with_options(http_client=http), False)
    own, other = (each.account.counts()["last"] for each in (first, second))
    assert [json.dumps(each).count("only-") for each in (own, other)] == [3, 0 if isolate else 3]
    assert other["headers"]["authorization"] == ("Bearer mock" if isolate else own["headers"]["authorization"])
    assert other["headers"]["traceparent"] == "00-1"


@pytest.mark.parametrize("name", ["config", "profile", "workspace_id", "a_later_setting"])
def test_only_known_settings_reach_another_origin(name, setup):
    received = []

    class Recording(anthropic.Anthropic):
        def copy(self, **changes):
            if "timeout" in changes:
                received.append(changes)
            return super().copy(http_client=changes.get("http_client"))

    first, second = setup(), setup()
    second.url = second.url.replace("127.0.0.1", "localhost")
    with pooled(first, second, make=lambda url: Recording(api_key="mock", base_url=url)) as pool:
        pool.with_options(timeout=9, **{name: "only"})
    assert received == [{"timeout": 9, name: "only"}, {"timeout": 9}]


def test_an_assigned_key_applies_to_the_first_deployment(setup):
    first, second = setup(script=[BROKEN]), setup()
    with pooled(first, second) as pool:
        pool.api_key = "rotated"
        chat(pool.with_options(timeout=30), False)
    sent = [each.account.counts()["last"]["headers"]["authorization"] for each in (first, second)]
    assert sent == ["Bearer rotated", "Bearer mock"]


def test_a_wrapped_pool_takes_one_lease(setup):
    only = setup()
    only.client.resources.patch(only.name, SLOT)
    with pooled(only) as pool:
        assert chat(only.wrap(pool, timeout=0), False).usage
    assert only.charged()["requests"] == 1


@pytest.mark.parametrize("exists", [False, True])
def test_a_member_has_its_own_model_unless_the_first_members_has_a_resource(exists, setup):
    azure, plain = setup(script=[BROKEN] * 2), setup()
    east, west = (each.name.removesuffix("m") for each in (azure, plain))
    limits = {"limits": plain.client.resources.get(plain.name)["limits"]}
    for name in [east + "chat", west + "chat"][: 1 + exists]:
        plain.client.resources.put(name, limits)
    clients = {
        east + "{model}": openai.AzureOpenAI(
            api_key="mock", azure_endpoint=azure.url, azure_deployment="chat", api_version="1"
        ),
        west + "{model}": SDKS["openai"].make(plain.url),
    }
    with ratequeue.wrap_pool(clients, client=plain.client) as pool:
        assert all(chat(pool, False).usage for _ in range(2))
    plain.name = west + ("chat" if exists else "m")
    assert plain.charged()["requests"] == 2


@pytest.mark.parametrize("rounds", [1, 2])
def test_concurrent_cancellations_count_as_one_failure(rounds, setup, client):
    east, west = setup(script=[{"status": 200, "chunks": [], "end": "hang"}] * 3 * rounds), setup()

    async def run():
        clients = {s.name: SDKS["openai-async"].make(s.url) for s in (east, west)}
        async with ratequeue.wrap_pool(clients, client=client) as pool:
            for sent in range(3, 3 * rounds + 1, 3):
                calls = asyncio.gather(*(chat(pool, False) for _ in range(3)), return_exceptions=True)
                await asyncio.to_thread(eventually, "they hang", lambda n=sent: east.account.counts()["requests"] == n)
                calls.cancel()
                await asyncio.gather(calls, return_exceptions=True)
            await chat(pool, False)

    asyncio.run(run())
    assert west.account.counts()["requests"] == rounds - 1
