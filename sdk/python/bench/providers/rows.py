"""The rows of the benchmark. Quotas are low, so that all rows can run at once on two cores."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from .model import RUN_S, WARM_UP_S, Provider, Row, Target, Workload

CHANGE_S = 240
OUTAGE_S = [60, 180]
BUSY_RUN_S = 600
BATCH_RUN_S = 180

UNHINDERED = Target(from_s=0, min_jobs=0.95, may_fail=False)
UNHINDERED_ONCE_LEARNED = replace(UNHINDERED, from_s=WARM_UP_S)
INFORMED = Target(min_share=0.90, max_rejected=0.01, may_fail=False)
UNINFORMED = Target(min_share=0.85, max_rejected=0.04)
PENALIZED = Target(min_share=0.75, max_rejected=0.04)
DISTURBED = Target(min_share=0.85)
RECOVERED = Target(from_s=OUTAGE_S[1] + 120, min_share=0.85)
TOLERANT = Target(from_s=0, min_jobs=0.85)
TOLERANT_THEN_UNHINDERED = replace(TOLERANT, recovery=Target(from_s=OUTAGE_S[1] + 60, min_jobs=0.95))
UNDELAYED = Target(from_s=0, max_added_p99_s=2, may_fail=False)
RESPONSIVE = Target(from_s=0, max_wait_s=2)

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
DOWN = {"reject_fraction": 1, "strays_s": OUTAGE_S}
CLAUDE_DOWN = with_mock(RECIPE, **DOWN, stray_status=529, output=None)
GATEWAY_DOWN = with_mock(WINDOW, **DOWN, stray_status=503)
PATIENT = {"timeout": 600}
FAULTS = [
    row("random-429s", with_mock(WINDOW, reject_fraction=0.02), CHAT, DISTURBED),
    row("random-429s-2x", with_mock(WINDOW, reject_fraction=0.02), CHAT, DISTURBED, 2),
    row("outage", with_mock(WINDOW, outage_s=OUTAGE_S), CHAT, RECOVERED),
    row("outage-2x", with_mock(WINDOW, outage_s=OUTAGE_S), CHAT, RECOVERED, 2),
    # Without a timeout, a job gets the provider's error. With one, it waits while 529s pause the resource.
    row("outage-529s", CLAUDE_DOWN, Workload("anthropic"), RECOVERED),
    row("outage-529s-timeout", CLAUDE_DOWN, Workload("anthropic", options=PATIENT), RECOVERED),
    row("outage-503s", GATEWAY_DOWN, CHAT, RECOVERED),
    row("outage-503s-timeout", GATEWAY_DOWN, replace(CHAT, options=PATIENT), RECOVERED),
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


def busy(name: str, provider: Provider, sdk: str, factor: int | None, **strays: Any) -> Row:
    """Returns a row below the quota, whose provider rejects a share of the requests at any rate."""
    target = TOLERANT_THEN_UNHINDERED if "strays_s" in strays else TOLERANT
    workload = Workload(sdk, workers=4, rest_s=1, prompt=(50, 150))
    return replace(row(f"busy-{name}", with_mock(provider, **strays), workload, target, factor), seconds=BUSY_RUN_S)


def busy_saturated(control: str, status: int) -> Row:
    """Returns a saturated row again, with 10 % of such rejections."""
    provider = with_mock(PYTHON[control].provider, reject_fraction=0.1, stray_status=status)
    target = Target(from_s=0, control=control, min_control_jobs=0.85, max_over_quota=0.06)
    return replace(PYTHON[control], name=f"busy-saturated-{control}", provider=provider, target=target)


GATEWAY = Provider({"requests": 180, "tokens": 200_000}, mock=WINDOW.mock)
LARGE_CLAUDE = Provider(CLAUDE.quotas)
LARGE_OPENAI = Provider({"requests": 1000, "tokens": 1_000_000}, mock=OPENAI.mock)
LONG_DELAYS = busy("429s-long-delays", LARGE_OPENAI, "openai", None, reject_fraction=0.02, stray_delay_s=20)
OMITTED_LIMIT = busy("omitted-limit", LARGE_OPENAI, "openai", None, per_second=3)
BUSY = [
    busy("429s", GATEWAY, "openai", None, reject_fraction=0.12),
    busy("429s-retry-after", GATEWAY, "openai", 1, reject_fraction=0.2, stray_delay_s=2),
    busy("429s-passing", GATEWAY, "openai", 2, reject_fraction=0.3, strays_s=OUTAGE_S),
    busy("529s", LARGE_CLAUDE, "anthropic", 1, reject_fraction=0.2, stray_status=529),
    busy("529s-passing", LARGE_CLAUDE, "anthropic", None, reject_fraction=0.3, stray_status=529, strays_s=OUTAGE_S),
    busy("529s-heavy", LARGE_CLAUDE, "anthropic", None, reject_fraction=0.45, stray_status=529),
    busy("429s-waves", LARGE_OPENAI, "openai", None, reject_fraction=0.6, wave_s=15),
    # A single worker obeys the same pauses without RateQueue.
    replace(LONG_DELAYS, workload=replace(LONG_DELAYS.workload, workers=1, rest_s=0)),
    replace(OMITTED_LIMIT, workload=CHAT, target=replace(TOLERANT, max_rejected=0.15)),
    busy_saturated("window", 429),
    busy_saturated("window-no-numbers", 429),
    busy_saturated("anthropic-input", 529),
]

BUCKET = Provider({"requests": 500, "tokens": 80_000}, mock={**OPENAI.mock, "output": 20})
CLAUDE_BUCKET = replace(RECIPE, quotas={**RECIPE.quotas, "input": 80_000})
DOCUMENTS = Workload("openai", workers=1, prompt=(1950, 2050), max_tokens=50)
QUESTIONS = replace(DOCUMENTS, prompt=(150, 250))


def refill(name: str, provider: Provider, workload: Workload, seconds: int) -> Row:
    """Returns a row without numbers that needs a bucket's refill. One earlier job fetches the first headers."""
    late = row(f"refill-{name}", provider, replace(workload, start_s=10), UNDELAYED, None)
    return replace(late, background=replace(QUESTIONS, sdk=workload.sdk, rounds=1), seconds=seconds)


REFILLS = [
    refill("52-jobs", with_mock(BUCKET, latency_s=2), replace(DOCUMENTS, workers=4, rounds=13), BATCH_RUN_S),
    refill("bursts", CLAUDE_BUCKET, replace(DOCUMENTS, sdk="anthropic", burst=25, rest_s=45), BATCH_RUN_S),
    # On average, this is 80 % of the quota.
    refill("irregular", BUCKET, replace(DOCUMENTS, workers=4, burst=2, rest_s=15, is_irregular=True), RUN_S),
]


def beside(name: str, workload: Workload, batch: Workload, factor: int | None = 1) -> Row:
    """Returns a row whose workload must not wait for a batch in the default lane."""
    return replace(row(f"batch-{name}", BUCKET, workload, RESPONSIVE, factor), background=batch, seconds=BATCH_RUN_S)


# The first takes the quota up to the headroom, and the second is twice the quota.
FULL_BATCH = replace(DOCUMENTS, burst=38, rounds=1)
BACKLOG = replace(FULL_BATCH, burst=80)
# These two use a third of the headroom, and the steady lane uses three times the headroom.
URGENT = replace(QUESTIONS, start_s=5, rest_s=10, options={"priority": 0})
NEW_LANE = replace(URGENT, options={"lane": "chat"})
STEADY_LANE = replace(NEW_LANE, start_s=0, rest_s=2, prompt=(400, 600))
BESIDE_A_BATCH = [
    beside("priority", URGENT, FULL_BATCH),
    beside("priority-backlog", URGENT, BACKLOG),
    beside("priority-no-numbers", URGENT, BACKLOG, None),
    beside("new-lane", NEW_LANE, FULL_BATCH),
    beside("new-lane-backlog", NEW_LANE, BACKLOG),
    beside("new-lane-no-numbers", NEW_LANE, BACKLOG, None),
    beside("steady-lane", STEADY_LANE, replace(BACKLOG, start_s=70)),
    beside("steady-lane-no-numbers", STEADY_LANE, replace(BACKLOG, start_s=70), None),
]

RESERVING = Provider({"requests": 500, "tokens": 200_000}, mock=OPENAI.mock)
PROMPT_ONLY = with_mock(RESERVING, counts="prompt", algorithm="bucket", latency_s=2, token_s=0)
LARGE_MAXIMUM = replace(CHAT, max_tokens=4096)
# Six workers that start a job every 5 s use 90 % of the quota.
LONG_PROMPTS = replace(LARGE_MAXIMUM, workers=6, rest_s=3, prompt=(2450, 2550))
MAX_TOKENS = [
    refill("prompt-only-batch", PROMPT_ONLY, replace(CHAT, workers=1, burst=50, rounds=1, max_tokens=16_000), 120),
    refill("prompt-only-long", PROMPT_ONLY, LONG_PROMPTS, RUN_S),
    refill("prompt-only-azure", with_mock(PROMPT_ONLY, processing_ms=False), replace(LONG_PROMPTS, sdk="azure"), RUN_S),
    # The provider may also count the output as it is produced.
    row(
        "output-counts",
        with_mock(RESERVING, counts="usage", mean_output=1500, token_s=0.002),
        LARGE_MAXIMUM,
        INFORMED,
        None,
    ),
    row("reserving", RESERVING, LARGE_MAXIMUM, INFORMED, None),
    row("reserving-gateway", with_mock(RESERVING, processing_ms=False), LARGE_MAXIMUM, INFORMED, None),
    replace(row("reserving-typescript", RESERVING, LARGE_MAXIMUM, INFORMED, None), client="typescript"),
    replace(row("reserving-proxy", RESERVING, LARGE_MAXIMUM, INFORMED, None), client="proxy"),
]
ROWS = [*PYTHON.values(), *OTHER_CLIENTS, *WITH_BUDGETS, *BUSY, *REFILLS, *BESIDE_A_BATCH, *MAX_TOKENS]
