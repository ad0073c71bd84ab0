"""The loads that wrapped clients estimate, and what stays charged, with the real SDKs and a real node."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import httpx
import pytest
import requests
from cluster import nowhere
from gateway import gateway, problem
from requests.adapters import HTTPAdapter
from setups import NewSetup, Setup
from test_wrap import CHAT, MESSAGES, PATH, SDKS, Sdk, chat, done, each_library, each_sdk
from waiting import eventually

import ratequeue
from ratequeue.testing import Node

NO_TOKENS = {"input": 0, "output": 0}
LONG = [{"role": "user", "content": "word" * 5000}]


def events(*data: Any, **headers: str) -> dict[str, Any]:
    body = "".join(f"event: {each.get('type')}\ndata: {json.dumps(each)}\n\n" for each in data)
    return {"status": 200, "headers": {"content-type": "text/event-stream", **headers}, "body": body}


def hourly(quota: int, cost: str) -> Any:
    return {"kind": "rate", "quota": quota, "window_ms": 3_600_000, "cost": cost}


def per_minute(s: Setup) -> Setup:
    """Replaces the limits per hour, which reserve the maximum for any provider."""
    s.client.resources.put(s.name, {"limits": {"output": {**hourly(9999, "output"), "window_ms": 60_000}}})
    return s


def held_loads(s: Setup) -> list[Any]:
    return [lease["load"] for lease in s.client.leases(s.name)]


@pytest.mark.parametrize(("name", "reserved"), [("anthropic", 200), ("openai", 200), ("azure", 8000)])
def test_the_maximum_is_reserved_only_where_the_provider_does(name: str, reserved: int, setup: NewSetup) -> None:
    s = per_minute(setup(script=[events()]))
    with s.wrap(SDKS[name].make(s.url)) as client:
        create = client.messages.create if name == "anthropic" else client.chat.completions.create
        with create(**{**CHAT, "max_tokens": 8000}, stream=True):
            assert held_loads(s) == [{"input": 10, "output": reserved}]


def test_clients_of_one_resource_share_what_they_learn(setup: NewSetup) -> None:
    s, other = per_minute(setup()), per_minute(setup())
    with SDKS["openai"].make(s.url) as original:
        chat(s.wrap(original), False)
        with chat(s.wrap(original), True), chat(other.wrap(original), True):
            assert (held_loads(s)[0]["output"], held_loads(other)[0]["output"]) == (20, 100)


def test_a_cache_miss_is_debited_while_its_stream_is_open(setup: NewSetup) -> None:
    start = {"type": "message_start", "message": {"usage": {"input_tokens": 4, "cache_creation_input_tokens": 4996}}}
    s = setup(script=[events(start, **{"anthropic-ratelimit-input-tokens-remaining": "4000"})])
    s.client.resources.put(s.name, {"limits": {"input": {**hourly(9000, "input"), "window_ms": 60_000}}})
    body = {**CHAT, "messages": LONG, "cache_control": {"type": "ephemeral"}}
    with s.wrap(httpx.Client()) as http, http.stream("POST", s.url + "/v1/messages", json=body) as response:
        assert held_loads(s)[0]["input"] == 500
        chunks = response.iter_bytes()
        next(chunks)
        eventually("the input is debited", lambda: s.stats()["limits"]["input"]["used"] > 500)
        assert s.stats()["held"] == 1
    # The header and the usage describe the same tokens, which count once.
    assert s.charged() == {"input": 5000}


@pytest.mark.parametrize("how", ["known", "unknown", "changed", "template", "unreadable"])
def test_an_estimate_is_capped_at_the_quota(how: str, setup: NewSetup, ratequeue_node: Node) -> None:
    s = setup(script=[{"status": 200, "body": {"usage": {"input_tokens": 0, "output_tokens": 0}}}] * 3)
    resource: Any = {"limits": {"in": hourly(3000, "input"), "out": hourly(50, "output"), "all": hourly(3020, "load")}}
    with gateway(ratequeue_node.url) as proxy, ratequeue.Client(proxy.url) as own:
        if how == "changed":
            own.resources.get(s.name)
        s.client.resources.put(s.name, resource)
        if how == "known":
            own.resources.get(s.name)
        elif how == "template":
            s.client.resources.delete(s.name)
            s.client.templates.put(s.name[:-2], resource, match=s.name[:-1] + "*")
        elif how == "unreadable":
            proxy.intercept = lambda seen: None if seen.action in ("acquire", "release") else problem(403, "forbidden")

        with ratequeue.wrap(httpx.Client(), s.name, client=own, timeout=0) as http:
            http.post(s.url + "/v1/messages", json={**CHAT, "messages": LONG})
            assert proxy.bodies("acquire")[-1]["load"] == {"input": 3000, "output": 20}
            proxy.seen.clear()
            # Another size, about which nothing has been learned.
            http.post(s.url + "/v1/messages", json={**CHAT, "messages": LONG * 4})
        assert [seen.action for seen in proxy.seen] == ["acquire", "release"]


def test_a_given_load_and_a_lane_ceiling_are_not_capped(setup: NewSetup) -> None:
    s = setup()
    s.client.resources.patch(s.name, {"lanes": {"trial": {"max": {"input": 100}}}})
    for options in ({"load": {"input": 10_000}}, {"lane": "trial"}):
        with ratequeue.Client(s.client._core.settings.urls) as own, httpx.Client() as original:
            http = ratequeue.wrap(original, s.name, client=own, **options)
            with pytest.raises(ratequeue.LoadTooLarge):
                http.post(s.url + PATH, json={**CHAT, "messages": LONG})
    assert s.account.counts()["requests"] == 0


def test_a_pool_caps_an_estimate_at_its_largest_quota(setup: NewSetup, ratequeue_node: Node) -> None:
    small, large = setup(), setup()
    small.client.resources.patch(small.name, {"limits": {"input": {"quota": 100}}})
    targets = {s.name: SDKS["openai"].make(s.url) for s in (small, large)}
    with ratequeue.Client(ratequeue_node.url) as own, ratequeue.wrap_pool(targets, client=own) as pool:
        pool.chat.completions.create(model="m", messages=LONG * 3)
    assert (small.charged()["input"], large.charged()["input"]) == (0, 15_000)


@each_sdk
def test_a_refused_connection_uses_no_tokens(sdk: Sdk, setup: NewSetup) -> None:
    s = setup()
    s.url = nowhere(0)

    async def test(wrapped: Any, _: Any) -> None:
        with pytest.raises(Exception, match=r"[Cc]onnection"):
            await done(sdk.call(wrapped.with_options(max_retries=0) if hasattr(wrapped, "copy") else wrapped, False))

    sdk.run(s, test)
    charged = s.charged()
    assert charged.pop("requests") >= 1
    assert charged == NO_TOKENS


@pytest.mark.parametrize("retries", [0, 2])
def test_a_refused_connection_uses_no_tokens_with_requests(retries: int, setup: NewSetup) -> None:
    s = setup()
    with s.wrap(requests.Session()) as session:
        session.mount("http://", HTTPAdapter(max_retries=retries))
        with pytest.raises(requests.ConnectionError):
            session.post(nowhere(0) + PATH, json=CHAT)
    assert s.charged() == {"requests": retries + 1, **NO_TOKENS}


@pytest.mark.simulated
@each_library
def test_a_request_that_times_out_keeps_its_charge(kind: Any, setup: NewSetup) -> None:
    s = setup(latency_s=20)
    with s.wrap(kind()) as http, pytest.raises(Exception, match="timed out"):
        http.post(s.url + PATH, json=CHAT, timeout=0.5)
    assert s.charged() == {"requests": 1, "input": 10, "output": 100}


@each_library
@pytest.mark.parametrize(("status", "charged"), [(400, 0), (401, 0), (500, 10)])
@pytest.mark.parametrize("load", [None, {"input": 10, "output": 900}])
def test_an_error_keeps_no_output(kind: Any, status: int, charged: int, load: Any, setup: NewSetup) -> None:
    s = setup(script=[{"status": status}])
    with s.wrap(kind(), load=load) as http:
        assert http.post(s.url + PATH, json=CHAT).status_code == status
    assert s.charged() == {"requests": 1, "input": charged, "output": 0}


def test_a_stream_that_is_stopped_is_charged_its_text(setup: NewSetup) -> None:
    s = setup(script=[events({"choices": [{"delta": {"content": "word" * 2000}}]})])
    with s.wrap(SDKS["openai"].make(s.url)) as client:
        stream = client.chat.completions.create(model="m", messages=MESSAGES, stream=True)
        next(stream)
        stream.close()
    assert s.charged()["output"] == 2000


def test_a_rate_limit_inside_a_stream_pauses(setup: NewSetup) -> None:
    s = setup(script=[events({"type": "response.failed", "response": {"error": {"code": "rate_limit_exceeded"}}})])
    s.client.resources.patch(s.name, {"limits": {"requests": None}})
    with s.wrap(SDKS["openai"].make(s.url)) as client:
        assert [event.type for event in client.responses.create(model="m", input="Hi", stream=True)]
    assert s.stats()["paused"]["cause"] == "throttled"
    assert s.charged() == NO_TOKENS


@pytest.mark.simulated
def test_the_local_fallback_is_debited_with_the_usage(setup: NewSetup) -> None:
    s = setup(script=[{"status": 200, "body": {"usage": {"input_tokens": 495, "output_tokens": 0}}}] * 3)
    fallback = ratequeue.local(1, {"tokens": hourly(1000, "input")})
    with ratequeue.Client(nowhere(0), on_unavailable=fallback, retry_timeout=0.1) as own, httpx.Client() as original:
        http = ratequeue.wrap(original, s.name, client=own, timeout=0)
        for _ in range(2):
            http.post(s.url + PATH, json=CHAT)
        with own.try_acquire(s.name, {"input": 11}) as too_much, own.try_acquire(s.name, {"input": 10}) as rest:
            assert (too_much, rest is not None) == (None, True)


TRANSCRIBED = {"status": 200, "body": {"text": "Hi", "usage": {"input_tokens": 37, "output_tokens": 12}}}


@pytest.mark.parametrize("name", ["openai", "openai-async"])
def test_a_form_is_limited_or_fails(name: str, setup: NewSetup) -> None:
    s = setup(script=[TRANSCRIBED] * 3)

    async def test(wrapped: Any, _: Any) -> None:
        assert (await done(wrapped.audio.transcriptions.create(model="m", file=b"RIFF"))).text == "Hi"
        assert "RIFF" in s.account.counts()["last"]["body"]
        for model, cause in (("without-resource", "does not exist"), ("no valid name!", "invalid resource name")):
            with pytest.raises(ratequeue.ConfigurationError, match=cause):
                await done(wrapped.audio.transcriptions.create(model=model, file=b"RIFF"))
        assert s.account.counts()["requests"] == 1

    SDKS[name].run(s, test)
    assert s.charged() == {"requests": 1, "input": 37, "output": 12}


def test_a_form_of_requests_has_a_model(setup: NewSetup) -> None:
    s = setup(script=[TRANSCRIBED] * 2)
    with s.wrap(requests.Session(), provider="openai") as session:
        assert session.post(s.url + "/v1/audio/transcriptions", data={"model": "m"}, files={"file": b"RIFF"}).ok
        with pytest.raises(ratequeue.NotFound):
            session.post(s.url + "/v1/audio/transcriptions", data={"model": "other"}, files={"file": b"RIFF"})
    assert s.charged() == {"requests": 1, "input": 37, "output": 12}


def test_a_given_load_outside_generation_is_not_replaced_by_tokens(setup: NewSetup) -> None:
    s = setup(script=[TRANSCRIBED])
    s.client.resources.put(s.name, {"limits": {"images": hourly(100, "load")}})
    with s.wrap(SDKS["openai"].make(s.url), load=4) as client:
        client.images.generate(model="m", prompt="A cat", n=4)
    assert s.charged() == {"images": 4}


@pytest.mark.simulated
def test_greetings_with_a_huge_maximum_run_at_once(setup: NewSetup) -> None:
    s = setup(latency_s=20)
    s.client.resources.put(s.name, ratequeue.presets.anthropic(itpm=60_000, otpm=30_000))

    async def test(wrapped: Any, _: Any) -> None:
        calls = [wrapped.messages.create(**{**CHAT, "max_tokens": 128_000}, stream=True) for _ in range(8)]
        streams = await asyncio.gather(*calls)
        assert s.stats()["held"] == 8
        for stream in streams:
            await stream.close()

    SDKS["anthropic-async"].run(s, test, timeout=0)


@pytest.mark.parametrize("grants", ["committed", "fast"])
def test_a_presets_report_has_the_real_usage_and_its_limit_the_charge(grants: Any, setup: NewSetup) -> None:
    s = setup(headers=False)
    s.client.resources.put(s.name, {**ratequeue.presets.azure(rpm=600, tpm=900_000), "grants": grants})
    with s.wrap(SDKS["azure"].make(s.url)) as client:
        for _ in range(4):
            client.chat.completions.create(**{**CHAT, "max_tokens": 4096})

    def rows() -> list[Any]:
        return [row for row in s.client.daily_usage(prefix=s.name) if row["leases"] == 4]

    eventually("all leases are reported", rows)
    assert [(row["dimensions"], row["estimated"]) for row in rows()] == [({"input": 40, "output": 80}, 0)]
    assert s.charged()["tpm"] > 3 * 4096


@pytest.mark.parametrize("has_budget", [False, True])
def test_concurrent_token_counts_take_leases_only_for_a_budget(has_budget: bool, setup: NewSetup) -> None:
    s, budget = setup(script=[{"status": 200, "body": {"input_tokens": 10}}] * 4), setup()
    s.client.resources.delete(s.name)
    template: Any = {**ratequeue.presets.anthropic(rpm=100), "budgets": [budget.name] * has_budget}
    s.client.templates.put(s.name[:-2], template, match=s.name[:-1] + "*")

    async def test(wrapped: Any, _: Any) -> None:
        await asyncio.gather(*(wrapped.messages.count_tokens(model="m", messages=MESSAGES) for _ in range(4)))

    SDKS["anthropic-async"].run(s, test)
    assert [row["leases"] for row in s.client.daily_usage(prefix=s.name)] == ([4] if has_budget else [])
    assert budget.charged()["requests"] == 4 * has_budget


def test_token_counts_take_leases_for_a_limit_that_the_user_added(setup: NewSetup) -> None:
    s = setup(script=[{"status": 200, "body": {"input_tokens": 10}}] * 4)
    s.client.resources.delete(s.name)
    template: Any = ratequeue.presets.anthropic(rpm=100)
    template["limits"]["daily"] = {"kind": "rate", "quota": 100, "window_ms": 86_400_000, "cost": "one"}
    s.client.templates.put(s.name[:-2], template, match=s.name[:-1] + "*")

    async def test(wrapped: Any, _: Any) -> None:
        await asyncio.gather(*(wrapped.messages.count_tokens(model="m", messages=MESSAGES) for _ in range(4)))

    SDKS["anthropic-async"].run(s, test)
    assert [row["leases"] for row in s.client.daily_usage(prefix=s.name)] == [4]
