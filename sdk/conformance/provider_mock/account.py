"""An account: admits or rejects requests, and counts them."""

from __future__ import annotations

import math
import random
import re
import time
from dataclasses import asdict, dataclass
from decimal import Decimal
from urllib.parse import unquote_plus

from .limits import ALGORITHMS, FixedWindow, Limit
from .prompts import Cache, Prompt, Usage
from .settings import PROVIDERS, Json, Settings

LONGEST_OUTPUT = 4096
"""The output limit of a request that sets none."""
OUTPUT_SIGMA = 0.9
MAX_CHARGES = 100_000


@dataclass
class Rejection:
    limit: str = "requests"
    delay_s: float = 0
    """The delay to report, or 0 for none."""
    oversized: bool = False
    status: int = 429


@dataclass
class Admission:
    usage: Usage
    charges_output: bool
    record: Json
    """The request's entry in "charges"."""


def arrival_costs(counts: str, prompt: int, maximum: int) -> dict[str, int]:
    reserved = 0 if counts in ("prompt", "usage") else maximum
    tokens = max(prompt, maximum) if counts == "larger" else prompt + reserved
    return {"requests": 1, "tokens": tokens, "input": prompt, "output": reserved}


def max_output(body: Json) -> int:
    values = [body.get(key) for key in ("max_tokens", "max_completion_tokens", "max_output_tokens")]
    values.append(body.get("generationConfig", {}).get("maxOutputTokens"))
    return next(filter(None, values), 0)


class Account:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.counts: Json = {"requests": 0, "rejected": 0, "proxied": 0, "active": 0, "charges": [], "last": None}
        self.counts.update(strays=0, accepted={})
        self.bill: list[Json] = []
        self.started: float | None = None
        self.limits: dict[str, Limit] = {}
        self.github = {"core": FixedWindow(5000, 3600, 0), "search": FixedWindow(30, 60, 0)}
        self._random = random.Random(settings.seed)
        self._cache = Cache()
        self._second = (0, 0)

    def now(self) -> float:
        return 0 if self.started is None else time.monotonic() - self.started

    def admit(self, provider: str, body: Json, stream: bool) -> Admission | Rejection:
        now, maximum = self.now(), max_output(body)
        self._update_limits(provider, now)
        prompt = Prompt(body, self.settings.bytes_per_token)
        usage = self._cache.usage(prompt, now) if provider == "anthropic" else Usage(prompt.tokens)
        counts = self.settings.counts or PROVIDERS[provider].counts
        costs = arrival_costs(counts, usage.counted_input, maximum)
        rejection = self._fault(now) or self._exceeded(costs, now)
        if rejection:
            self.counts["rejected"] += 1
            return rejection

        for name, limit in self.limits.items():
            limit.charge(costs[name], now)
        if self.settings.auto_cache and provider in ("openai", "azure"):
            # Cached tokens count against OpenAI's limits, and writing them costs nothing extra.
            prompt.mark_all_prefixes(self.settings.bytes_per_token)
            read = self._cache.usage(prompt, now).cache_read
            usage = Usage(prompt.tokens - read, cache_read=read)
        self._cache.store(prompt, now)
        if provider != "embeddings":
            usage.output = min(self._output(prompt, maximum, stream), maximum or LONGEST_OUTPUT)
        self._add_to_bill(body, usage)
        return Admission(usage, counts == "usage", self._record(costs, now))

    def error_status(self) -> int | None:
        """Draw the status of a request that fails before it is admitted."""
        fails = self.settings.error_fraction and self._random.random() < self.settings.error_fraction
        return self._random.choice((400, 500)) if fails else None

    def _add_to_bill(self, body: Json, usage: Usage) -> None:
        prices = self.settings.prices.get(str(body.get("model")))
        if prices and len(self.bill) < MAX_CHARGES:
            tokens = asdict(usage)
            cost = sum(Decimal(prices[name]) * count / 1_000_000 for name, count in tokens.items() if count)
            user = body.get("user") or (body.get("metadata") or {}).get("user_id")
            self.bill.append({"model": body["model"], "user": user, "cost": str(cost), **tokens})

    def produce(self, admission: Admission, tokens: int) -> None:
        """Count a part of a response's output."""
        if not admission.charges_output:
            return
        admission.record["produced"].append([self.now(), tokens])
        for name in ("tokens", "output"):
            admission.record[name] += tokens
            if name in self.limits:
                self.limits[name].charge(tokens, self.now())

    def admit_github(self, resource: str) -> bool:
        limit, now = self.github[resource], self.now()
        if limit.remaining(now) < 1:
            self.counts["rejected"] += 1
            return False
        limit.charge(1, now)
        self._record(arrival_costs("usage", 0, 0), now)
        return True

    def _record(self, costs: dict[str, int], now: float) -> Json:
        record = {"at": now, **costs, "produced": []}
        if len(self.counts["charges"]) < MAX_CHARGES:
            self.counts["charges"].append(record)
            self._record_job(self.counts["last"])
        return record

    def _record_job(self, request: Json) -> None:
        pattern = self.settings.job_pattern
        if pattern and (job := re.search(pattern, unquote_plus(request["target"]) + request["body"])):
            self.counts["accepted"][job[0]] = time.time()

    def _update_limits(self, provider: str, now: float) -> None:
        settings, defaults = self.settings, PROVIDERS[provider]
        if not self.limits:
            algorithm = ALGORITHMS[settings.algorithm or defaults.algorithm]
            for name, quota in (settings.limits or defaults.limits).items():
                self.limits[name] = algorithm(quota, settings.window_s, settings.other)
        while settings.changes and settings.changes[0]["at"] <= now:
            for name, quota in settings.changes.pop(0)["limits"].items():
                self.limits[name].quota = quota

    def _fault(self, now: float) -> Rejection | None:
        settings = self.settings
        if settings.reject_after_s is not None and now >= settings.reject_after_s:
            return Rejection(delay_s=1)
        if settings.outage_s and settings.outage_s[0] <= now < settings.outage_s[1]:
            return Rejection()
        start, end = settings.strays_s or (0, math.inf)
        is_busy = settings.reject_fraction and start <= now < end and now % 60 < settings.wave_s
        if (is_busy and self._random.random() < settings.reject_fraction) or self._is_over_second(now):
            self.counts["strays"] += 1
            return Rejection(delay_s=settings.stray_delay_s, status=settings.stray_status)
        return None

    def _is_over_second(self, now: float) -> bool:
        second, count = self._second
        self._second = (int(now), count + 1 if second == int(now) else 1)
        return self._second[1] > (self.settings.per_second or math.inf)

    def _exceeded(self, costs: dict[str, int], now: float) -> Rejection | None:
        for name, limit in self.limits.items():
            if costs[name] > limit.quota:
                return Rejection(name, oversized=True)
        # An exhausted limit also rejects a request that costs it nothing on arrival.
        delay, name = max((limit.delay(max(1, costs[name]), now), name) for name, limit in self.limits.items())
        if delay <= 0:
            return None
        return Rejection(name, delay if self.settings.retry_after_s is None else self.settings.retry_after_s)

    def _output(self, prompt: Prompt, maximum: int, stream: bool) -> int:
        settings = self.settings
        if settings.output is not None:
            return settings.output
        if not settings.mean_output and not stream:
            return self._random.randint(100, max(100, maximum or 500))
        source = random.Random(f"{settings.seed} {prompt.text!a}") if settings.mean_output else self._random
        mu = math.log(settings.mean_output or 400) - OUTPUT_SIGMA**2 / 2
        return math.ceil(source.lognormvariate(mu, OUTPUT_SIGMA))
