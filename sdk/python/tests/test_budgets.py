"""Budgets, prices, daily usage and early rejection, with a real node and the real SDKs."""

import asyncio
import datetime
import json
import pickle

import anthropic
import celery
import httpx
import openai
import pytest
from budgets import CACHED, CAP, LOAD, ONE_CALL, PRICES, spent
from cluster import nowhere
from test_wrap import CHAT, PATH, SDKS, chat, done, drain, each_library, each_sdk

import ratequeue
from ratequeue._core import admin
from ratequeue.aio import AsyncClient
from ratequeue.celery import RateQueueTask

BILLED = {"input": 200, "cache_read": 800, "output": 100}


def exhaust(s, user="default"):
    s.client.resources.set_usage(s.prefix + user, {"cap": CAP})


def test_a_round_trip_keeps_the_settings(client):
    settings = {"budgets": ["a:{lane}"], "shadow_budgets": ["b"], "prices": PRICES, "usage_days": 35}
    definition = {**ratequeue.presets.openai(rpm=5), **settings, "queue": {"fail_fast": True}}
    for kind, more in ((client.resources, {}), (client.templates, {"match": "trip:*"})):
        kind.put("trip", {**definition, **more})
        view = kind.put("trip", kind.get("trip"))
        assert ({name: view[name] for name in settings}, view["queue"]["fail_fast"]) == (settings, True)
        view = kind.patch("trip", {"budgets": None, "prices": {"output": None}})
        assert (view["budgets"], list(view["prices"])) == ([], ["cache_read", "input"])


def test_a_lease_has_its_charges_and_its_final_spend(priced, client):
    s = priced()
    client.resources.patch(s.name, {"shadow_budgets": ["absent"]})
    with client.acquire(s.name, LOAD) as lease:
        assert (lease.spend, lease.budgets, lease.over_budget) == (7500, {s.budget: {"cap": 7500}}, ["absent"])
        lease.report({"input": 1000, "output": 100}, billed=BILLED)
        for invalid in (5, {}, {"input": -1}, {"Input": 1}):
            with pytest.raises(ratequeue.ConfigurationError, match="billed"):
                lease.report(0, billed=invalid)
        # The server rejects this part of the release.
        lease.feedback(observed={"unknown": 1}, defer=True)
    assert (lease.spend, spent(s), s.charged()["input"]) == (2500, 2500, 1000)

    with client.acquire(s.name, LOAD) as lease:
        lease.report_from(CACHED)
        lease.report({"input": 0, "output": 1})
    assert lease.spend == 10


def test_batched_releases_have_a_bill_only_with_prices(priced, setup, ratequeue_node, scripted):
    paid, free = priced(), setup()

    async def run(url):
        async with AsyncClient(url) as client:
            leases = await asyncio.gather(*(client.acquire(s.name, LOAD).open() for s in (paid, paid, free)))
            for lease in leases:
                lease.report(LOAD, billed=BILLED)
            await asyncio.gather(*(lease.release() for lease in leases))
            return [lease.spend for lease in leases]

    assert asyncio.run(run(scripted.gateway(ratequeue_node.url).url)) == [2500, 2500, None]
    assert [item.get("billed") for item in scripted.bodies("release:batch")[0]["items"]] == [BILLED, BILLED, None]


@pytest.mark.parametrize(
    ("load", "prices", "response", "spend"),
    [
        (LOAD, {}, CACHED, 2500),
        ({"input_tokens": 5, "output_tokens": 5}, {}, CACHED, 2500),
        ({**LOAD, "images": 2}, {"images": 7_000_000}, CACHED, 2514),
        (4000, {"load": 1_000_000}, CACHED, 1100),
        (LOAD, {}, httpx.Response(400), 0),
        (LOAD, {}, {}, 7500),
    ],
)
def test_report_from_bills_in_the_terms_of_the_load(load, prices, response, spend, make, client):
    with client.acquire(make(prices={**PRICES, **prices}), load) as lease:
        lease.report_from(response)
    assert lease.spend == spend


def test_report_from_reads_the_events_of_the_stream_helper(priced, client):
    s, usage = priced(), {"include_usage": True}
    with (
        openai.OpenAI(api_key="mock", base_url=s.url + "/v1") as sdk,
        client.acquire(s.name, LOAD) as lease,
        sdk.chat.completions.stream(**CHAT, stream_options=usage) as stream,
    ):
        for event in stream:
            lease.report_from(event)
    assert (lease.spend, s.charged()["input"]) == (ONE_CALL, 10)


@pytest.mark.parametrize(("response", "is_billed"), [({}, True), (httpx.Response(400), False)])
def test_only_a_bill_without_usage_suggests_include_usage(response, is_billed, priced, client, caplog):
    with client.acquire(priced().name, LOAD) as lease:
        lease.report_from(response)
    assert (lease.spend > 0, "include_usage" in caplog.text) == (is_billed, is_billed)


@pytest.mark.simulated
@pytest.mark.parametrize("wrapped", [False, True])
def test_a_cut_stream_bills_its_cache_reads(wrapped, priced, client):
    s = priced(latency_s=2)
    system = [{"type": "text", "text": "abcd" * 2000, "cache_control": {"type": "ephemeral"}}]

    def read_first_text(sdk, on_event=lambda event: None):
        with sdk.messages.create(**CHAT, system=system, stream=True) as stream:
            for event in stream:
                on_event(event)
                if event.type == "content_block_delta":
                    return

    with anthropic.Anthropic(api_key="mock", base_url=s.url) as sdk:
        read_first_text(sdk)
        if wrapped:
            read_first_text(s.wrap(sdk))
        else:
            with client.acquire(s.name, LOAD) as lease:
                read_first_text(sdk, lease.report_from)
    # Up to all 20 output tokens may have arrived with the first five.
    assert 2500 + 25 + 50 <= spent(s) <= 2500 + ONE_CALL


@pytest.mark.simulated
@each_sdk
def test_an_sdk_raises_a_rejection_once_and_serves_other_users(sdk, priced):
    s = priced()
    exhaust(s, "ann")
    attempts = []

    async def test(wrapped, _):
        with ratequeue.options(metadata={"user": "ann"}), pytest.raises(ratequeue.Rejected) as raised:
            await done(sdk.call(wrapped, False))
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.budget, error.violated, len(attempts)) == (s.prefix + "ann", ("cap",), 1)
        assert error.budget in str(error)
        assert "timeout" not in str(error)
        with ratequeue.options(metadata={"user": "bob"}):
            await done(sdk.call(wrapped, False))
            await drain(await done(sdk.call(wrapped, True)))
        assert spent(s, "bob") == 2 * ONE_CALL

        s.client.resources.patch(s.name, {"queue": {"fail_fast": True}})
        s.client.resources.set_usage(s.name, {"requests": 100})
        with pytest.raises(ratequeue.Rejected, match="within the wait") as raised:
            await done(sdk.call(wrapped, False))
        assert (raised.value.budget, len(attempts), s.account.counts()["requests"]) == (None, 4, 2)

    sdk.run(s, test, on_unavailable="allow", lane=attempts.append)


@each_library
def test_install_bills_only_what_the_provider_served(kind, priced):
    throttled = {"status": 429, "headers": {"retry-after-ms": "1"}}
    s = priced(script=[{"status": 400}, {"status": 500}, throttled, {"status": 200, "body": CACHED}])
    installation = ratequeue.install({s.url: s.name, nowhere(0): s.name}, client=s.client)
    try:
        with kind() as http:
            with pytest.raises(Exception, match="refused"):
                http.post(nowhere(0) + PATH, json=CHAT)
            for status, spend in ((400, 0), (500, 0), (429, 0), (200, 2500)):
                assert (http.post(s.url + PATH, json=CHAT).status_code, spent(s)) == (status, spend)
            s.client.resources.pause(s.budget)
            with pytest.raises(ratequeue.Paused, match=f"budget {s.budget} is paused"):
                http.post(s.url + PATH, json=CHAT)
    finally:
        installation.uninstall()


def stream_without_usage(text):
    event = json.dumps({"choices": [{"delta": {"content": text}}]})
    chunks = [{"text": f"data: {event}\n\ndata: [DONE]\n\n"}]
    return {"status": 200, "headers": {"content-type": "text/event-stream"}, "chunks": chunks}


EMPTY, EXACT = {"status": 200, "body": {}}, {"status": 200, "body": CACHED}
BACKGROUND = {"background": True, "max_output_tokens": 800}


@pytest.mark.parametrize(
    ("load", "path", "body", "reply", "spend", "warning"),
    [
        (None, PATH, CHAT, stream_without_usage("42"), 35, "has no usage"),
        (LOAD, PATH, CHAT, stream_without_usage("42"), 7500, "has no usage"),
        (LOAD, PATH, CHAT, stream_without_usage("abcd" * 600), 8500, "has no usage"),
        (LOAD, PATH, CHAT, {"status": 200, "body": {"usage": {"prompt_tokens": 4}}}, 7500, "has no usage"),
        (LOAD, PATH, CHAT, EXACT, 2500, None),
        (None, "/v1/responses", BACKGROUND, EMPTY, 8000, "has no usage"),
        (LOAD, "/v1/responses", BACKGROUND, EMPTY, 10_500, "has no usage"),
        (LOAD, "/v1/responses", {**BACKGROUND, "max_output_tokens": 5}, EMPTY, 7500, "has no usage"),
        (None, "/v1/images/generations", {}, EXACT, 2500, None),
        ({"output": 500}, PATH, CHAT, EXACT, 2500, None),
        ({"pages": 5}, PATH, CHAT, EXACT, 5, "input is not billed"),
    ],
)
def test_an_inexact_bill_warns_once_and_keeps_the_given_load(load, path, body, reply, spend, warning, priced, caplog):
    s = priced(script=[reply] * 2)
    if "pages" in (load or ()):
        s.client.resources.patch(s.name, {"prices": {"pages": 1_000_000}})
    with ratequeue.wrap(httpx.Client(), s.name, load=load, provider="openai", client=s.client) as http:
        for _ in range(2):
            http.post(s.url + path, json=body).raise_for_status()
    assert spent(s) == 2 * spend
    assert [str(warning) in message for message in caplog.messages] == ([True] if warning else [])


@pytest.mark.parametrize(
    ("steps", "spend"),
    [
        ("throttled embedding", 1000),
        ("deferred embedding", 1000),
        ("429 throttled embedding", 1000),
        ("throttled text", 2500),
        ("throttled report ok", 1000),
        ("429 throttled ok", 1000),
        ("throttled report", 0),
        ("report throttled", 0),
        ("throttled 429", 0),
        ("429 throttled", 0),
        ("throttled error", 0),
        ("throttled embedding throttled", 0),
    ],
)
def test_only_a_successful_retry_of_a_throttled_lease_is_billed(steps, spend, priced, client):
    s, embedding = priced(), {"usage": {"prompt_tokens": 400, "total_tokens": 400}}
    with client.acquire(s.name, {"input": 1000}) as lease:
        actions = {
            "throttled": lambda: lease.throttled(60),
            "deferred": lambda: lease.feedback(outcome="throttled", retry_after=60, defer=True),
            "ok": lambda: lease.feedback(outcome="ok"),
            "report": lambda: lease.report({"input": 400}),
            "embedding": lambda: lease.report_from(embedding),
            "text": lambda: lease.report_from({"choices": [{"delta": {"content": "42"}}]}),
            "429": lambda: lease.report_from(httpx.Response(429, json=embedding)),
            "error": lambda: lease.report_from({**embedding, "error": {"code": 429}}),
        }
        for step in steps.split():
            actions[step]()
    assert (lease.spend, spent(s)) == (spend, spend)
    with pytest.raises(ratequeue.Paused):
        client.acquire(s.name, LOAD, timeout=0).open()


def test_a_request_that_cannot_be_written_costs_nothing(priced):
    s = priced()
    with s.wrap(httpx.Client()) as http, pytest.raises(httpx.LocalProtocolError):
        http.post(s.url + PATH, json=CHAT, headers={"authorization": "Bearer mock\n"})
    assert (spent(s), s.charged()["requests"]) == (0, 1)


@pytest.mark.parametrize("preset", ratequeue.presets.__all__)
def test_every_preset_needs_only_three_prices(preset, priced, client):
    s = priced()
    client.resources.put(s.name, {**getattr(ratequeue.presets, preset)(), "prices": PRICES, "budgets": [s.budget]})
    path = {"anthropic": "/v1/messages", "bedrock": "/v1/messages", "gemini": "/m:generateContent"}.get(preset, PATH)
    with ratequeue.wrap(httpx.Client(), s.name, provider=preset, client=client) as http:
        http.get(s.url + "/v1/models").raise_for_status()
        http.post(s.url + path, json=CHAT).raise_for_status()
    assert (spent(s), sum(row["used"] for row in client.daily_usage(prefix=s.name))) == (ONE_CALL, 30)


def test_the_error_of_a_budget_says_nothing_about_the_resource(priced, client, ratequeue_node, scripted):
    s, proxy = priced(), scripted.gateway(ratequeue_node.url)
    client.resources.put(s.prefix + "small", {"limits": {"cap": {"kind": "rate", "quota": 50, "window_ms": 60_000}}})
    with (
        ratequeue.Client(proxy.url) as worker,
        ratequeue.wrap(httpx.Client(), s.name.replace("/m", "/{model}"), client=worker) as http,
    ):
        # A client that cannot read the resource takes its capacity from rejections.
        proxy.intercept = lambda request: "403 forbidden" if request.path.endswith("%2Fm") else None
        with ratequeue.options(metadata={"user": "small"}), pytest.raises(ratequeue.LoadTooLarge) as raised:
            http.post(s.url + PATH, json=CHAT)
        assert raised.value.budget == s.prefix + "small"
        http.post(s.url + PATH, json=CHAT)
        assert [body["load"] for body in scripted.bodies("acquire")] == [{"input": 10, "output": 100}] * 2

        # The model of a form is sent without a lease if its own resource is missing.
        client.resources.patch(s.name, {"budgets": ["absent"]})
        with pytest.raises(ratequeue.NotFound, match="absent"):
            http.post(s.url + "/v1/responses/audio", data={"model": "m"}, files={"file": b""})
    assert s.account.counts()["requests"] == 1


def test_a_budget_marks_no_deployment_as_failing(priced, client):
    by_proxy = {"status": 429, "headers": {"ratequeue-budget": "other", "retry-after": "86400"}}
    east, west = priced(script=[by_proxy] * 3), priced()
    with ratequeue.wrap_pool({s.name: SDKS["openai"].make(s.url) for s in (east, west)}, client=client) as pool:
        for s in (east, west):
            exhaust(s, "ann")
        for _ in range(3):
            with ratequeue.options(metadata={"user": "ann"}), pytest.raises(ratequeue.Rejected) as raised:
                chat(pool, False)
            assert isinstance(raised.value, openai.OpenAIError)
            assert raised.value.budget.endswith(":ann")
        for _ in range(4):
            chat(pool, False)
    assert (spent(east), spent(west)) == (ONE_CALL, 3 * ONE_CALL)


@pytest.mark.parametrize(("countdown_max", "attempts"), [(300, 1), (200_000, 3)])
def test_a_task_is_requeued_only_for_a_budget_that_recovers_soon(countdown_max, attempts, priced, client):
    s, seen = priced(), []
    exhaust(s)

    class Limited(RateQueueTask, celery.Task):
        ratequeue_resource, ratequeue_load, ratequeue_client = s.name, LOAD, client
        ratequeue_retry_max, ratequeue_retries_max = countdown_max, 2
        ratequeue_lane = staticmethod(seen.append)

    def work(job):
        return job

    with celery.Celery(broker="memory://", set_as_current=False) as app:
        result = app.task(base=Limited, name=s.name, shared=False)(work).apply([1])
    assert (result.result.budget, len(seen)) == (s.budget, attempts)


def test_daily_usage_is_filtered_and_paged(priced, client, monkeypatch):
    monkeypatch.setattr(admin, "PAGE_SIZE", 2)
    s = priced()
    for lane in ("a", "auth0|1", "b", "c", None):
        with client.acquire(s.name, LOAD, lane=lane) as lease:
            lease.report({"input": 300, "output": 100})
    rows = list(client.daily_usage(prefix=s.name))
    assert [row["lane"] for row in rows] == ["a", "auth0%7C1", "b", "c", "default"]
    assert {(row["used"], row["spend"]) for row in rows} == {(400, 1750)}
    day = datetime.date.fromisoformat(rows[1]["day"])
    assert list(client.daily_usage(prefix=s.name, lane="auth0|1", start=day, end=day)) == [rows[1]]
    [month] = client.daily_usage(prefix=s.name, lane="auth0|1", start=day, period="month")
    assert (month["month"], month["spend"], month["estimated_spend"]) == (f"{day:%Y-%m}", 1750, 0)
    assert list(client.daily_usage(start="2020-01-01", end="2020-01-31")) == []
    for invalid in ("yesterday", 5, datetime.datetime.now()):
        with pytest.raises(ratequeue.ConfigurationError, match=r"from|start"):
            list(client.daily_usage(start=invalid))


def test_limits_follow_the_charge_on_arrival_and_budgets_the_real_usage(priced, client):
    s = priced(headers=False)
    billing = {key: client.resources.get(s.name)[key] for key in ("prices", "budgets")}
    client.resources.put(s.name, {**ratequeue.presets.azure(tpm=5000), **billing})
    with s.wrap(SDKS["azure"].make(s.url)) as sdk:
        chat(sdk, False)
    assert s.charged()["tpm"] == s.account.counts()["charges"][0]["tokens"] == 110
    assert spent(s) == ONE_CALL
    assert [row["dimensions"] for row in client.daily_usage(prefix=s.name)] == [{"input": 10, "output": 20}]


def test_a_load_for_prompts_is_not_the_price_of_other_requests(priced):
    image = {"usage": {"input_tokens": 40, "output_tokens": 900}}
    batch = {"usage": {"input_tokens": 0, "output_tokens": 0}}
    bodies = ({"data": []}, {"input_tokens": 5}, image, {}, batch)
    s = priced(script=[{"status": 200, "body": body} for body in bodies])
    with s.wrap(httpx.Client(base_url=s.url), load=LOAD, provider="openai") as http:
        for method, path, total in [
            ("GET", "/v1/models", 0),
            ("POST", "/v1/responses/input_tokens", 0),
            ("POST", "/v1/images/generations", 9100),
            ("POST", "/v1/audio/speech", 9100 + 7500),
            ("POST", "/v1/batches", 9100 + 2 * 7500),
        ]:
            http.request(method, path, json=CHAT if method == "POST" else None)
            s.charged()
            assert spent(s) == total, path
    assert [row["used"] for row in s.client.daily_usage(prefix=s.name)] == [940 + 2 * 1500]


def test_the_stats_of_a_template_are_filtered_and_paged(priced, client, monkeypatch):
    monkeypatch.setattr(admin, "PAGE_SIZE", 2)
    s = priced()
    for percent in (79, 80, 85, 90, 100):
        client.resources.set_usage(f"{s.prefix}{percent}", {"cap": CAP * percent // 100})
    for percent in (79, 80, 85):
        client.resources.pause(f"{s.prefix}{percent}")

    def names(entries):
        return [int(entry["name"].removeprefix(s.prefix)) for entry in entries]

    stats = client.templates.stats(s.prefix[:-1], min_utilization=0.8)
    assert (names(stats["fullest"]), sorted(names(stats["paused"]))) == ([100, 90, 85, 80], [79, 80, 85])
    assert names(client.templates.stats(s.prefix[:-1])["fullest"]) == [100, 90, 85, 80, 79]
    for invalid in (80, -0.1, "0.8"):
        with pytest.raises(ratequeue.ConfigurationError, match="min_utilization"):
            client.templates.stats(s.prefix[:-1], invalid)


def test_report_from_bills_the_length_of_a_transcription(make, client):
    with client.acquire(make(prices={"seconds": "100.00"}), {"seconds": 60}) as lease:
        lease.report_from({"usage": {"type": "duration", "seconds": 600}})
    assert lease.spend == 60_000
