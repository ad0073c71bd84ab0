"""The provider and preset cases that all clients share, and the response objects that only Python has."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from langchain_core.messages import AIMessage

import ratequeue
from ratequeue import _usage
from ratequeue._core.feedback import Feedback
from ratequeue._core.resource import OPEN_QUOTA
from ratequeue._providers import caps, maximum, profiles, response, stream_usage, work
from ratequeue._providers.estimates import Estimates
from ratequeue._providers.exchange import Ending, Exchange
from ratequeue._providers.request import ProviderRequest
from ratequeue._wrap import routes, sdk_errors
from ratequeue._wrap.policy import Policy

SHARED = Path(__file__).parents[2] / "conformance"
CASES = json.loads((SHARED / "provider_cases.json").read_text(encoding="utf-8"))
PRESET_CASES = json.loads((SHARED / "preset_cases.json").read_text(encoding="utf-8"))
JSON = {"content-type": "application/json"}
STREAM = {"content-type": "text/event-stream; charset=utf-8"}


def cases(table: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(
        "case", CASES[table], ids=lambda case: f"{case.get('provider', table)}: {case.get('name', '')}"
    )


def expanded(body: str) -> bytes:
    return re.sub("<([0-9]+)>", lambda found: "x" * int(found[1]), body).encode()


def url_of(case: Any) -> str:
    profile = profiles.named(case["provider"])
    default = profiles.data()["formats"][profile["format"]]["generate"][0] if profile["format"] else ""
    return f"http://{case.get('host', '127.0.0.1')}{case.get('path', '/x' + default)}"


def request_of(case: Any, body: bytes = b"{}", encoding: str = "") -> ProviderRequest:
    profile = profiles.named(case["provider"])
    return ProviderRequest(profile, case.get("method", "POST"), url_of(case), body, encoding=encoding)


def load_of(request: ProviderRequest, estimates: Estimates, view: Any = None) -> Any:
    if not request.has_prompt:
        return {} if request.format else 1
    return estimates.capped(estimates.load(request, view), view, 0)


def feedback_of(case: Any, headers: dict[str, str], chunks: list[bytes], ending: Ending = "eof") -> Feedback:
    """Returns all the feedback for a response, early or not."""
    request, estimates = request_of(case), Estimates()
    exchange = Exchange(request, case.get("resource", "r"), load_of(request, estimates), estimates, estimated=True)
    reader = exchange.receive(case.get("status", 200), headers, CASES["now_unix"])
    exchange.view = {"limits": CASES["limits"]}
    early = exchange.early() or Feedback()
    for chunk in chunks:
        reader.feed(chunk)
    return early.merged(exchange.finish(ending))


def check_outcome(feedback: Feedback, case: Any) -> None:
    sent = feedback.fields()
    assert (sent["outcome"], sent.get("overloaded", False)) == (feedback.outcome, case.get("overloaded", False)), case


@pytest.mark.parametrize("name", ["providers.json", "presets.json"])
def test_the_package_has_a_copy_of_the_shared_data(name: str) -> None:
    assert profiles.data(name) == json.loads((SHARED / name).read_text()), f"copy {name} to src/ratequeue/_providers"


def attempt_of(policy: Policy, case: Any) -> Any:
    headers = {"user-agent": case.get("user_agent", "")}
    request = httpx.Request(case.get("method", "POST"), case["url"], headers=headers, content=case.get("body", "{}"))
    return policy.plan(request, request.method, case["url"], request.content).attempt


def policy_of(resource: Any) -> Policy:
    return Policy("wrap", resource, None, None, None, {}, None, None)


@cases("detect")
def test_detection(case: Any) -> None:
    assert policy_of("r").provider(case["url"], case.get("user_agent", "")) == case["provider"]
    assert profiles.detect(case["url"], "detect_for_tokens") == case.get("for_tokens", "http")


@cases("models")
def test_a_request_that_generates_has_a_model(case: Any) -> None:
    attempt, seen = attempt_of(policy_of("{model}"), case), []
    assert (attempt and attempt.resource) == case["model"]
    assert attempt_of(policy_of(lambda _, model: seen.append(model)), case) is None
    assert seen == [case["model"]]


@cases("token_limits")
def test_a_load_of_one_is_not_counted_against_tokens(case: Any) -> None:
    attempt = attempt_of(policy_of(case["resource"]), case)
    must_switch = attempt.may_meet_token_limit and attempt.meets_token_limit({"limits": case["limits"]})
    if case["provider"] is None:
        assert must_switch
        with pytest.raises(ratequeue.ConfigurationError, match="provider="):
            attempt.switch_to_tokens()
        return
    if must_switch:
        attempt.switch_to_tokens()
    assert attempt.request.profile is profiles.named(case["provider"])


@cases("install")
def test_the_entry_of_a_url(case: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (name for site in profiles.data()["sites"] for name in site["variables"]):
        monkeypatch.delenv(name, raising=False)
    with ratequeue.install(case["table"]):
        for name, value in case.get("env", {}).items():
            monkeypatch.setenv(name, value)
        policy = routes.find(case["url"])
    assert (policy and attempt_of(policy, case).resource) == case["entry"]
    assert policy is None or policy.provider(case["url"]) == case["provider"]


@cases("final_delays")
def test_a_final_response_asks_for_no_long_sleep(case: Any) -> None:
    assert sdk_errors.delay_headers(case["delay_ms"] and case["delay_ms"] / 1000) == case["headers"]


@cases("requests")
def test_load_and_model(case: Any) -> None:
    request = request_of(case, expanded(case["body"]))
    assert load_of(request, Estimates()) == case["load"]
    assert request.model == case["model"]


@cases("usage")
def test_usage_in_a_body(case: Any) -> None:
    assert (feedback_of(case, JSON, [expanded(case["body"])]).used or {}) == case["used"]


@cases("streams")
def test_usage_in_a_stream(case: Any) -> None:
    body = expanded(case["body"])
    for size in (len(body), 1):
        chunks = [body[start : start + size] for start in range(0, len(body), size)]
        feedback = feedback_of(case, STREAM, chunks, "eof" if case["eof"] else "closed")
        assert (feedback.used or {}, feedback.outcome) == (case["used"], case["outcome"])
        assert feedback.retry_after_ms == case.get("retry_after_ms")
        check_outcome(feedback, case)


@cases("responses")
def test_feedback(case: Any) -> None:
    feedback = feedback_of(case, case["headers"], [expanded(case["body"])])
    assert (feedback.outcome, feedback.retry_after_ms) == (case["outcome"], case["retry_after_ms"])
    assert feedback.observed == case["observed"]
    check_outcome(feedback, case)


@cases("caps")
def test_limits_cap_an_estimate(case: Any) -> None:
    assert caps.apply(caps.of_limits(case["limits"]), case["load"]) == case["capped"]


@cases("maxima")
def test_a_long_window_reserves_the_maximum(case: Any) -> None:
    load = maximum.reserve({"input": 100, "output": 200}, case["maximum"], case["resources"])
    assert load == {"input": 100, "output": case["output"]}


@cases("too_large")
def test_a_rejection_caps_an_estimate_for_a_minute(case: Any) -> None:
    estimates = Estimates()
    estimates.note_rejection(case["cost"], case["capacity"], case["load"], now=0)
    assert estimates.capped(case["load"], None, now=59) == case["capped"]
    assert estimates.capped(case["load"], None, now=61) == case["load"]


def played(case: Any, lease: str) -> Iterator[tuple[Any, Feedback]]:
    """Plays and checks the steps of a case, and yields each one's result."""
    estimates, view = Estimates(), case.get("resource")
    for step in (each for each in case["steps"] for _ in range(each.get("times", 1))):
        request = request_of({**case, **step}, expanded(step["request"]))
        load = case.get("given") or load_of(request, estimates, view)
        assert load == step.get("load", load), step

        lane = None if lease == "plain" else step.get("lane", "default")
        fields = work.acquire_fields(request, load, "given" not in case, estimates, step.get("lane", "default"))
        assert "earmark" not in step or fields["earmark"] == step["earmark"], step
        exchange = Exchange(request, "r", load, estimates, "given" not in case, lease == "priced", lane)
        exchange.view, ending = view, step.get("end", "eof")
        if ending not in ("unsent", "no_response"):
            headers = {**(STREAM if "stream" in step else JSON), **step.get("headers", {})}
            reader = exchange.receive(step.get("status", 200), headers, CASES["now_unix"])
            reader.feed(expanded(step.get("stream", step.get("body", ""))))
        assert (exchange.early() or Feedback()).used == step.get("early"), step
        feedback = exchange.finish("broken" if ending == "no_response" else ending)
        assert feedback.outcome == step.get("outcome", "ok"), step
        check_outcome(feedback, step)
        assert "used" not in step or (feedback.used or {}) == step["used"], step
        assert feedback.counted == step.get("counted"), step
        assert feedback.counted_window_ms == step.get("counted_window_ms"), step
        yield step, feedback


@cases("exchanges")
def test_a_sequence_of_exchanges(case: Any) -> None:
    assert list(played(case, "plain"))


def check_bill(feedback: Feedback, case: Any) -> None:
    names = ("billed", "estimated_part", "spend", "estimated")
    sent = {name: feedback.fields().get(name) for name in names}
    assert sent == {**{name: case.get(name) for name in names}, "estimated": case.get("estimated") or None}, case


@cases("endings")
def test_an_unknown_usage_is_guessed_and_marked(case: Any) -> None:
    for step, feedback in played(case, case.get("lease", "priced")):
        check_bill(feedback, step)


@cases("bills")
def test_only_a_priced_lease_has_a_bill(case: Any) -> None:
    request, ending = request_of(case, expanded(case.get("request", "{}"))), case.get("end", "eof")
    for priced in (True, False):
        load, lane = load_of(request, Estimates()), "default" if priced else None
        exchange = Exchange(request, "r", load, Estimates(), estimated=True, priced=priced, billed_lane=lane)
        if ending not in ("unsent", "no_response"):
            headers = {**(STREAM if "stream" in case else JSON), **case.get("headers", {})}
            reader = exchange.receive(case.get("status", 200), headers, CASES["now_unix"])
            reader.feed(expanded(case.get("stream", case.get("body", ""))))
        feedback = exchange.finish("broken" if ending == "no_response" else ending)
        if priced:
            check_bill(feedback, case)
            check_outcome(feedback, case)
            assert feedback.used == case.get("used", feedback.used)
        else:
            assert (feedback.billed, feedback.estimated_part, feedback.spend) == (None, None, None)


@cases("acquires")
def test_the_earmark_and_the_prices_that_a_request_needs(case: Any) -> None:
    request = request_of(case, expanded(case["request"]))
    load = case.get("given") or load_of(request, Estimates())
    fields = work.acquire_fields(request, load, "given" not in case, Estimates(), "default")
    assert fields == {name: case[name] for name in ("earmark", "priced_by") if name in case}


@cases("usage_requests")
def test_a_stream_asks_for_its_usage(case: Any) -> None:
    headers = case.get("headers", {})
    request = request_of(case, case["body"].encode(), headers.get("content-encoding", ""))
    options = stream_usage.options_for(request, url_of(case), headers)
    assert options == case["stream_options"]
    if options is not None:
        changed = json.loads(stream_usage.body_with(request, options))
        assert changed == {**json.loads(case["body"]), "stream_options": options}


@cases("usage_chunks")
@pytest.mark.parametrize("blank", ["\n\n", "\r\n\r\n"])
@pytest.mark.parametrize("size", [1, 7, 1 << 20])
def test_only_the_usage_chunk_is_hidden(case: Any, blank: str, size: int) -> None:
    first, event, last = f": keepalive{blank}", f"id: 1\ndata: {case['event']}{blank}", "data: [DONE]"
    body, usage_filter = (first + event + last).encode(), stream_usage.UsageFilter()
    passed = b"".join(usage_filter.push(body[start : start + size]) for start in range(0, len(body), size))
    assert (passed.decode(), usage_filter.flush().decode()) == (first if case["hidden"] else first + event, last)


def test_a_large_event_is_not_held_back() -> None:
    usage_filter, event = stream_usage.UsageFilter(), b"data: " + b"x" * stream_usage.EVENT_MAX + b"\n"
    passed = usage_filter.push(event)
    assert len(passed) > stream_usage.EVENT_MAX
    assert passed + usage_filter.push(b'\ndata: {"usage": {}}\n\n') == event + b"\n"


@cases("usage_rejections")
def test_only_an_error_about_the_field_is_resent(case: Any) -> None:
    assert stream_usage.is_rejection(case["status"], expanded(case["body"])) == case["resend"]


@pytest.mark.parametrize("case", PRESET_CASES["cases"])
def test_presets(case: Any) -> None:
    preset = getattr(ratequeue.presets, case["preset"])
    if case["resource"] is None:
        with pytest.raises((TypeError, ratequeue.ConfigurationError), match="pm"):
            preset(**case["quotas"])
    else:
        resource = preset(**case["quotas"])
        for name, limit in resource["limits"].items():
            assert limit.pop("preset_burst", None) == (limit["burst"] if name.endswith("pm") else None)
        assert resource == case["resource"]


def test_the_open_quota_is_the_shared_one() -> None:
    assert profiles.data("presets.json")["open_quota"] == OPEN_QUOTA


def test_every_preset_takes_all_of_its_limits() -> None:
    for name, preset in profiles.data("presets.json")["presets"].items():
        resource = getattr(ratequeue.presets, name)(**dict.fromkeys(preset["limits"], 100))
        assert resource["limits"].keys() == preset["limits"].keys()


@pytest.mark.parametrize("body", [b"[" * 100_000, b'{"messages": "\\ud800", "max_tokens": 1e400}', b"\xff\xfe\x00"])
def test_a_hostile_request_body_has_a_valid_load(body: bytes) -> None:
    load = load_of(request_of({"provider": "openai"}, body), Estimates())
    assert load["output"] == 200
    assert 0 < load["input"] <= len(body)


@pytest.mark.parametrize("headers", [{}, STREAM])
def test_buffering_is_bounded(headers: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response, "BUFFER_MAX", 100)
    usage, padding = b'"usage": {"prompt_tokens": 1, "completion_tokens": 2}', b'"data": "%s"' % (b"x" * 101)
    last = feedback_of({"provider": "openai"}, headers, [b"data: {", padding, b", ", usage, b"}\n"])
    first = feedback_of({"provider": "openai"}, headers, [b"data: {", usage, b", ", padding, b"}\n"])
    assert (last.used, first.used) == ({"input": 1, "output": 2}, None)


def test_running_totals_are_not_read_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    reads, read = [], _usage.Tally.read
    monkeypatch.setattr(_usage.Tally, "read", lambda *args: reads.append(None) or read(*args))
    events = (
        {"choices": [{"delta": {"content": f" {n}"}}], "usage": {"prompt_tokens": 9, "completion_tokens": n}}
        for n in range(1, 1001)
    )
    chunks = [f"data: {json.dumps(event)}\n\n".encode() for event in events]
    assert feedback_of({"provider": "openai"}, STREAM, chunks, "closed").used == {"input": 9, "output": 1000}
    assert len(reads) < 10


@pytest.mark.parametrize("indent", [None, 2])
def test_vectors_are_not_parsed_but_all_other_members_are(indent: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    parsed: list[bytes] = []
    monkeypatch.setattr(response, "parse", lambda text: parsed.append(text) or profiles.parse(text))
    vectors = [{"embedding": [-0.125] * 1536}] * 10
    usage = {"prompt_tokens": 7, "notes": ["[" + "x" * 300, "x" * 300 + "]"]}
    body = {"model": "m[1m]", "data": vectors, "service_tier": "flex", "matrix": [[1] * 500] * 2, "usage": usage}
    reader = response.ProviderResponse(
        request_of({"provider": "openai", "path": "/v1/embeddings"}), 200, JSON, True, True
    )
    reader.feed(json.dumps(body, indent=indent).encode())
    reader.finish(eof=True)
    assert reader.bill is not None
    assert (reader.usage.input, reader.bill.model, reader.bill.service_tier, reader.bill.usage) == (
        7,
        "m[1m]",
        "flex",
        usage,
    )
    assert sum(map(len, parsed)) < 2000


def langchain(provider: str) -> AIMessage:
    tokens = {"input_tokens": 100_050, "output_tokens": 20, "total_tokens": 100_070}
    usage = {**tokens, "input_token_details": {"cache_read": 100_000}}
    return AIMessage("", usage_metadata=usage, response_metadata={"model_provider": provider})


CACHED = {
    "prompt_tokens": 900,
    "completion_tokens": 9,
    "total_tokens": 909,
    "prompt_tokens_details": {"cached_tokens": 800},
}


@pytest.mark.parametrize(
    ("reported", "provider", "expected"),
    [
        ({"type": "message_delta", "usage": {"output_tokens": 100}}, None, 3000),
        ({"type": "message_delta", "usage": {"output_tokens": 4000}}, None, 4000),
        ({"usage": {"total_tokens": 7}}, None, 7),
        (langchain("anthropic"), None, 70),
        (langchain("openai"), None, 100_070),
        ({"usage": CACHED}, None, 909),
        ({"usage": CACHED}, "groq", 109),
        ({"usage": CACHED, "x_groq": {}}, None, 109),
        (SimpleNamespace(response=SimpleNamespace(usage=SimpleNamespace(input_tokens=3, output_tokens=4))), None, 7),
        ("text", None, None),
    ],
)
def test_usage_of_a_scalar_load(reported: Any, provider: Any, expected: Any) -> None:
    assert _usage.used(reported, 3000, provider) == expected
