"""The provider and preset cases that all clients share, and the response objects that only Python has."""

from __future__ import annotations

import json
import logging
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from langchain_core.messages import AIMessage

import ratequeue
from ratequeue import _usage
from ratequeue._providers import profiles, response
from ratequeue._providers.request import ProviderRequest
from ratequeue._providers.response import ProviderResponse

SHARED = Path(__file__).parents[2] / "conformance"
CASES = json.loads((SHARED / "provider_cases.json").read_text(encoding="utf-8"))
GENERATE = {"gemini": "/models/m:generateContent", "anthropic": "/v1/messages"}
STREAM = {"content-type": "text/event-stream; charset=utf-8"}


def cases(table: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("case", CASES[table], ids=lambda case: f"{case['provider']}: {case.get('name', '')}")


def reader(provider: str, status: int, headers: dict[str, str]) -> ProviderResponse:
    request = ProviderRequest(profiles.named(provider), "POST", GENERATE.get(provider, "/chat/completions"), b"{}")
    return ProviderResponse(request, status, headers)


def used(read: ProviderResponse) -> dict[str, int]:
    amounts = {"input": read.usage.input, "output": read.usage.output}
    return {name: amount for name, amount in amounts.items() if amount is not None}


@pytest.mark.parametrize("name", ["providers.json", "presets.json"])
def test_the_package_has_a_copy_of_the_shared_data(name: str) -> None:
    assert profiles.data(name) == json.loads((SHARED / name).read_text()), f"copy {name} to src/ratequeue/_providers"


@cases("detect")
def test_detection(case: Any) -> None:
    assert profiles.detect(case["url"]) == case["provider"]


@cases("requests")
def test_load_and_model(case: Any) -> None:
    request = ProviderRequest(profiles.named(case["provider"]), case["method"], case["path"], case["body"].encode())
    assert (request.load(400), request.model()) == (case["load"], case["model"])


@cases("usage")
def test_usage_in_a_body(case: Any) -> None:
    read = reader(case["provider"], 200, {})
    read.feed(case["body"].encode())
    read.finish(eof=True)
    assert used(read) == case["used"]


@cases("streams")
def test_usage_in_a_stream(case: Any) -> None:
    body = case["body"].encode()
    for size in (len(body), 1):
        read = reader(case["provider"], 200, STREAM)
        for start in range(0, len(body), size):
            read.feed(body[start : start + size])
        read.finish(case["eof"])
        assert (used(read), read.outcome) == (case["used"], case["outcome"])


@cases("responses")
def test_feedback(case: Any) -> None:
    read = reader(case["provider"], case["status"], case["headers"])
    read.feed(case["body"].encode())
    read.finish(eof=True)
    delay = read.retry_after(CASES["now_unix"])
    assert read.outcome == case["outcome"]
    assert (None if delay is None else delay * 1000) == case["retry_after_ms"]
    assert {**read.observed(CASES["limits"]), **read.exhausted(CASES["limits"])} == case["observed"]


@pytest.mark.parametrize("case", profiles.data("presets.json")["cases"])
def test_presets(case: Any) -> None:
    preset = getattr(ratequeue.presets, case["preset"])
    if case["resource"] is None:
        with pytest.raises((TypeError, ratequeue.ConfigurationError), match="pm"):
            preset(**case["quotas"])
    else:
        assert preset(**case["quotas"]) == case["resource"]


def test_every_preset_takes_all_of_its_limits() -> None:
    for name, preset in profiles.data("presets.json")["presets"].items():
        resource = getattr(ratequeue.presets, name)(**dict.fromkeys(preset["limits"], 100))
        assert resource["limits"].keys() == preset["limits"].keys()


@pytest.mark.parametrize("body", [b"[" * 100_000, b'{"messages": "\\ud800", "max_tokens": 1e400}', b"\xff\xfe\x00"])
def test_a_hostile_request_body_has_a_valid_load(body: bytes) -> None:
    load = ProviderRequest(profiles.named("openai"), "POST", "/chat/completions", body).load(400)
    assert isinstance(load, dict)
    assert load["output"] == 400
    assert 0 < load["input"] <= len(body)


@pytest.mark.parametrize("headers", [{}, STREAM])
def test_buffering_is_bounded(
    headers: dict[str, str], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(response, "BUFFER_MAX", 100)
    caplog.set_level(logging.DEBUG, "ratequeue")
    read = reader("openai", 200, headers)
    read.feed(b" " * 101)
    read.feed(b'\ndata: {"usage": {"prompt_tokens": 1, "completion_tokens": 1}}\n')
    read.finish(eof=True)
    assert used(read) == {}
    assert "larger than 100 bytes" in caplog.text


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
