"""The settings of an account, and the defaults that describe each provider."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from .limits import ALGORITHMS

Json = dict[str, Any]


@dataclass
class Provider:
    limits: dict[str, int]
    algorithm: str
    counts: str


OPENAI_LIMITS = {"requests": 500, "tokens": 90_000}
PROVIDERS = {
    # OpenAI documents the charge on arrival. It is not known to charge output afterwards.
    "openai": Provider(OPENAI_LIMITS, "bucket", "larger"),
    # In recordings, the Responses API charges the real input and does not reserve max_output_tokens.
    "responses": Provider(OPENAI_LIMITS, "bucket", "usage"),
    "embeddings": Provider(OPENAI_LIMITS, "bucket", "usage"),
    "anthropic": Provider({"requests": 500, "input": 60_000, "output": 30_000}, "bucket", "usage"),
    # Azure and Gemini do not publish their algorithms. A sliding window is the strictest one.
    "azure": Provider(OPENAI_LIMITS, "window", "sum"),
    "gemini": Provider({"requests": 500, "input": 60_000}, "window", "usage"),
}


@dataclass
class Settings:
    limits: dict[str, int] | None = None
    """Quotas of "requests", "tokens", "input" and "output". Default: those of the first request's provider."""
    algorithm: str | None = None
    """One of "bucket", "window" (sliding) and "fixed". Default: the provider's."""
    window_s: float = 60
    counts: str | None = None
    """The tokens that a request is charged. Default: the provider's.

    "larger": the larger of the prompt and max_tokens, on arrival. "sum": both, on arrival.
    "prompt": only the prompt, as in recordings of OpenAI and Azure since July 2025.
    "usage": the prompt on arrival, and the output as it is produced.
    """
    keeps: bool = False
    """The same as counts="sum"."""
    other: float = 0
    """Fraction of every quota that a second consumer uses, evenly."""
    changes: list[Json] = field(default_factory=list)
    """New quotas, in order of time: {"at": seconds after the first request, "limits"}."""
    github: bool = False
    """Limit the other paths as GitHub does: 30 searches per minute, and 5,000 other requests per hour."""

    headers: bool = True
    """Send the provider's limit, remaining and reset headers."""
    processing_ms: bool = False
    """Send openai-processing-ms with successes, as OpenAI itself does and compatible servers do not."""
    retry_after_s: int | None = None
    """The delay in every 429 of a limit, or 0 to send none. Default: the time until the request fits."""
    reject_fraction: float = 0
    """Fraction of the requests that are rejected at random, whatever their rate. These rejections are "strays"."""
    stray_status: int = 429
    """429, 503, or 529 for Anthropic's overloaded_error. The last two have no rate-limit headers.

    For an outage from the first request until ten seconds later, add reject_fraction=1 and strays_s=[0, 10].
    """
    stray_delay_s: int = 0
    """The Retry-After of a stray, or 0 to send none."""
    strays_s: list[float] | None = None
    """Strays occur only between these two times after the first request. Default: always."""
    wave_s: float = 60
    """Strays occur only in this many first seconds of each minute."""
    per_second: int | None = None
    """A limit on the requests in each second, which no header states. Its 429s count as strays."""
    outage_s: list[float] | None = None
    """Between these two times after the first request, respond with a 429 without a delay."""
    reject_after_s: float | None = None
    """From this many seconds after the first request, respond with 429 and a Retry-After of one second."""
    script: list[Json] = field(default_factory=list)
    """Responses for the next requests, which charge nothing: {"status", "headers", "body": JSON or text}.

    In place of "body", "chunks" lists the parts of a chunked body as {"text" or "base64", "times"}. With "end", the
    response stops there, or before its head if it has no "status": "cut" closes the connection, and "hang" leaves
    it open.
    """

    prices: dict[str, dict[str, str]] = field(default_factory=dict)
    """By model, the decimal prices of a million tokens of "input", "cache_read", "cache_write" and "output"."""
    auto_cache: bool = False
    """Cache the prompts of chat completions, as OpenAI does."""
    error_fraction: float = 0
    """Fraction of the requests that get a 400 or a 500, at random. They are not billed."""

    output: int | None = None
    """Output tokens of every response. Default: 100 to max_tokens, or for streams log-normal with a mean of 400."""
    mean_output: int | None = None
    """Makes all outputs log-normal with this mean. Equal prompts then get equal outputs."""
    seed: int = 1
    bytes_per_token: float = 4
    latency_s: float = 0.3
    token_s: float = 0.004
    """A response takes latency_s plus token_s for each output token."""
    gzip: bool = False
    """Compress responses that are not streams."""
    job_pattern: str | None = None
    """A regular expression that finds a job's id in the target or the body of a request, for "accepted"."""

    def __post_init__(self) -> None:
        if self.algorithm not in (None, *ALGORITHMS):
            raise ValueError(f"unknown algorithm {self.algorithm!r}")
        if self.counts not in (None, "larger", "sum", "prompt", "usage"):
            raise ValueError(f"unknown counts {self.counts!r}")
        if self.stray_status not in (429, 503, 529):
            raise ValueError(f"stray_status must be 429, 503 or 529, not {self.stray_status!r}")
        if self.keeps:
            self.counts = "sum"
