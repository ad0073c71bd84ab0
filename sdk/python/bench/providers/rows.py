"""The rows of the benchmark. Quotas are low, so that all rows can run at once on two cores."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from .model import WARM_UP_S, Provider, Row, Target, Workload

CHANGE_S = 240
OUTAGE_S = [60, 180]

UNHINDERED = Target(from_s=0, min_jobs=0.95, may_fail=False)
UNHINDERED_ONCE_LEARNED = replace(UNHINDERED, from_s=WARM_UP_S)
INFORMED = Target(min_share=0.90, max_rejected=0.01, may_fail=False)
UNINFORMED = Target(min_share=0.85, max_rejected=0.04)
PENALIZED = Target(min_share=0.75, max_rejected=0.04)
DISTURBED = Target(min_share=0.85)
RECOVERED = Target(from_s=OUTAGE_S[1] + 120, min_share=0.85)

CHAT = Workload("openai")
AGENTS = Workload("anthropic", prompt=(200, 2600), cached=12_000, max_tokens=64_000, stream=True)
BATCHES = Workload("openai", workers=1, burst=100, rest_s=60, prompt=(50, 150), max_tokens=100)

SERVER = Provider({"requests": 500, "tokens": 40_000})
OPENAI = replace(SERVER, mock={"processing_ms": True})
GEMINI = Provider({"requests": 500, "input": 30_000})
CLAUDE = Provider({"requests": 1000, "input": 500_000, "output": 100_000}, mock={"mean_output": 800, "token_s": 1 / 60})
SMALL_CLAUDE = Provider({"requests": 500, "input": 200_000, "output": 20_000}, mock={"token_s": 1 / 60})
FEW_REQUESTS = Provider({"requests": 120, "tokens": 200_000}, mock=OPENAI.mock)
NGINX = Provider({"requests": 120}, "nginx", nginx_burst=5)
LITELLM = Provider({"tokens": 30_000}, "litellm")


def with_mock(provider: Provider, **settings: Any) -> Provider:
    return replace(provider, mock={**provider.mock, **settings})


# Gateways without headers. The first does not send Retry-After either.
WINDOW = with_mock(SERVER, algorithm="window", counts="usage", headers=False, retry_after_s=0)
MINUTE = with_mock(WINDOW, algorithm="fixed", retry_after_s=60)


def row(name: str, provider: Provider, workload: Workload, target: Target, factor: int | None = 1) -> Row:
    """Returns a row whose preset has the provider's quotas times a factor, or no numbers."""
    preset = {"responses": "openai", "langchain": "anthropic", "pydantic-ai": "anthropic"}.get(
        workload.sdk, workload.sdk
    )
    names = {"requests": "rpm", "tokens": "tpm", "input": "tpm" if preset == "gemini" else "itpm", "output": "otpm"}
    numbers = {names[limit]: quota * factor for limit, quota in provider.quotas.items()} if factor else {}
    return Row(name, provider, workload, preset, numbers, target)


def changing(provider: Provider, **limits: int) -> Provider:
    return with_mock(provider, changes=[{"at": CHANGE_S, "limits": limits}])


def wrong_numbers(name: str, provider: Provider, target: Target) -> list[Row]:
    factors = {"no-numbers": None, "2x": 2, "10x": 10}
    return [row(f"{name}-{suffix}", provider, CHAT, target, factor) for suffix, factor in factors.items()]


RECIPE = Provider({"requests": 500, "input": 60_000, "output": 30_000}, mock={"output": 20})
BELOW_THE_QUOTA = [
    row("hello-langchain", RECIPE, Workload("langchain", workers=1, rest_s=10), UNHINDERED),
    row("hello-pydantic-ai", RECIPE, Workload("pydantic-ai", workers=1, rest_s=10), UNHINDERED),
    row("agents", CLAUDE, AGENTS, UNHINDERED),
    row("agents-cached", CLAUDE, replace(AGENTS, cached=48_500, prompt=(1000, 2000), max_tokens=4096), UNHINDERED),
    row("agents-no-numbers", CLAUDE, AGENTS, UNHINDERED_ONCE_LEARNED, None),
    row(
        "responses-agents",
        Provider({"requests": 500, "tokens": 100_000}, mock={**CLAUDE.mock, **OPENAI.mock}),
        Workload("responses", workers=8, max_tokens=64_000, stream=True),
        UNHINDERED,
    ),
    row(
        "large-prompts",
        Provider({"requests": 500, "tokens": 500_000}, mock=OPENAI.mock),
        Workload("openai", workers=1, burst=10, rest_s=30, prompt=(19_000, 21_000)),
        UNHINDERED,
    ),
    row("bursts", FEW_REQUESTS, BATCHES, UNHINDERED),
    row("bursts-no-numbers", FEW_REQUESTS, BATCHES, UNHINDERED_ONCE_LEARNED, None),
    row("bursts-no-headers", replace(FEW_REQUESTS, mock=WINDOW.mock), BATCHES, UNHINDERED),
    row(
        "bursts-no-headers-no-numbers", replace(FEW_REQUESTS, mock=WINDOW.mock), BATCHES, UNHINDERED_ONCE_LEARNED, None
    ),
    Row(
        "github-search",
        Provider({"requests": 5000 // 60}, mock={"github": True}),
        Workload("github", workers=1, rest_s=1),
        "github",
        {},
        UNHINDERED,
    ),
]
SATURATED = [
    row("openai", OPENAI, CHAT, INFORMED),
    # It is not known whether OpenAI charges the output afterwards, so both cases have a row.
    row(
        "openai-output-counts", with_mock(OPENAI, counts="usage"), replace(CHAT, max_tokens=None, stream=True), INFORMED
    ),
    row("openai-shared", with_mock(OPENAI, other=0.3), CHAT, INFORMED),
    row("compatible", with_mock(SERVER, counts="usage"), CHAT, INFORMED),
    row("azure", SERVER, replace(CHAT, sdk="azure"), INFORMED),
    row("anthropic-output", SMALL_CLAUDE, AGENTS, INFORMED),
    # This tokenizer yields a third more tokens than the usual four bytes per token.
    row("anthropic-input", with_mock(RECIPE, bytes_per_token=3), Workload("anthropic"), INFORMED),
    row("gemini", GEMINI, replace(CHAT, sdk="gemini"), INFORMED),
    row("window", WINDOW, CHAT, INFORMED),
    row("minute", MINUTE, CHAT, INFORMED),
    row("nginx", NGINX, CHAT, INFORMED),
    row("litellm", LITELLM, CHAT, INFORMED),
    row("litellm-requests", Provider({"requests": 90}, "litellm"), CHAT, INFORMED),
]
FROM_HEADERS = [
    row("openai-no-numbers", OPENAI, CHAT, INFORMED, None),
    row("openai-doubles", changing(OPENAI, tokens=80_000), CHAT, INFORMED, None),
    row("openai-halves", changing(OPENAI, tokens=20_000), CHAT, INFORMED, None),
    row("anthropic-doubles", changing(SMALL_CLAUDE, output=40_000), AGENTS, INFORMED, None),
    row("anthropic-halves", changing(SMALL_CLAUDE, output=10_000), AGENTS, INFORMED, None),
    row("litellm-no-numbers", LITELLM, CHAT, INFORMED, None),
]
FROM_REJECTIONS = [
    *wrong_numbers("nginx", NGINX, UNINFORMED),
    *wrong_numbers("window", WINDOW, UNINFORMED),
    *wrong_numbers("minute", MINUTE, PENALIZED),
    row("gemini-2x", GEMINI, replace(CHAT, sdk="gemini"), UNINFORMED, 2),
]
FAULTS = [
    row("random-429s", with_mock(WINDOW, reject_fraction=0.02), CHAT, DISTURBED),
    row("random-429s-2x", with_mock(WINDOW, reject_fraction=0.02), CHAT, DISTURBED, 2),
    row("outage", with_mock(WINDOW, outage_s=OUTAGE_S), CHAT, RECOVERED),
    row("outage-2x", with_mock(WINDOW, outage_s=OUTAGE_S), CHAT, RECOVERED, 2),
]
PYTHON = {each.name: each for each in BELOW_THE_QUOTA + SATURATED + FROM_HEADERS + FROM_REJECTIONS + FAULTS}
OTHER_CLIENTS = [
    each
    for name in ("agents", "litellm", "openai-no-numbers", "nginx-2x")
    for each in (
        replace(PYTHON[name], name=f"typescript-{name}", client="typescript"),
        replace(PYTHON[name], name=f"proxy-{name}", client="proxy"),
    )
]
WITH_BUDGETS = [
    replace(each, name=f"{each.name}-budget", has_budget=True)
    for each in (*PYTHON.values(), *OTHER_CLIENTS)
    if each.name in ("openai", "azure", "anthropic-output") or each.name.endswith("-openai-no-numbers")
]
ROWS = [*PYTHON.values(), *OTHER_CLIENTS, *WITH_BUDGETS]
