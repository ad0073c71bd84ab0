"""Adaptive resources, and the feedback that their clients report.

The feedback is random and follows no provider, because the checks hold for any feedback.
"""

from __future__ import annotations

import math
import time
from random import Random
from typing import Any

from workload import Resource

_OPEN_QUOTA = 10**12
# A limit that never binds by its quota. Its debits would last for an hour without `reset_ms`.
HOURLY = "hourly"
_RESET_MS = (400, 600)
# All clients report the same limit for this long, so that it holds for whole windows.
_LIMIT_LASTS_S = 3


def _bucket(quota: int, cost: str, window_ms: int = 1_000) -> dict[str, Any]:
    return {"kind": "rate", "algorithm": "token_bucket", "quota": quota, "window_ms": window_ms, "cost": cost}


def committed(placement: str, prefix: str, rate: float) -> list[Resource]:
    """Returns a resource with numbers and an open one, scaled to the scenario's callers a second."""
    tokens, requests = max(6, math.ceil(rate / 10)), max(2, math.ceil(rate / 24))
    hourly = {"kind": "rate", "quota": 1_000_000, "window_ms": 3_600_000, "cost": "one"}
    numbers = {"tpm": _bucket(tokens, "load"), HOURLY: hourly}
    unknown = {"rpm": _bucket(_OPEN_QUOTA, "one"), "tpm": _bucket(_OPEN_QUOTA, "load")}
    common: dict[str, Any] = {"load": (1, 3), "wait_ms": (500, 4_000), "hold_ms": (5, 100), "is_corrected": True}
    # The quotas have a floor, so at low rates it takes a larger share of the callers to reach them.
    common["weight"] = min(2.0, tokens / (rate / 10))
    return [
        Resource(f"{prefix}paced", placement, numbers, provider_limit=(tokens // 2, tokens + 2), **common),
        Resource(f"{prefix}open", placement, unknown, provider_limit=(requests // 2, requests), **common),
    ]


def fast(placement: str, prefix: str = "") -> Resource:
    """Returns a resource with fast grants. The provider's limit leaves enough capacity for blocks."""
    return Resource(
        f"{prefix}fast-paced",
        placement,
        {"tpm": _bucket(96, "load", 1_500)},
        load=(1, 3),
        wait_ms=(300, 3_000),
        ttl_ms=(1_500, 2_000),
        hold_ms=(5, 100),
        is_corrected=True,
        is_fast=True,
        provider_limit=(72, 100),
    )


def report(random: Random, resource: Resource, asked: int) -> dict[str, Any]:
    """Draws the report of a release: a debt, a failure, a 429, or the headers of a response."""
    limit = Random(int(time.monotonic() / _LIMIT_LASTS_S)).randint(*resource.provider_limit)
    headers = {"remaining": random.randint(0, limit), "limit": limit, "reset_ms": random.randint(0, 800)}
    observed = {next(iter(resource.limits)): headers}
    exhausted = {HOURLY: {"remaining": random.randint(0, 1), "reset_ms": random.randint(*_RESET_MS)}}
    # A rejection pauses the resource, which recalls its blocks.
    rejections = 1 if resource.is_fast else 5
    # An open resource has no quota to reach until a response has headers.
    is_open = any(each["quota"] == _OPEN_QUOTA for each in resource.limits.values())
    reports: list[tuple[float, dict[str, Any]]] = [
        (55, {}),
        (5, {"used": asked + random.randint(1, 2)}),
        (2, {"outcome": "failed"}),
        (rejections, {"outcome": "throttled"}),
        (rejections, {"outcome": "throttled", "retry_after_ms": random.randint(20, 200)}),
        (rejections / 2, {"outcome": "throttled", "observed": observed}),
        (45 if is_open else 15, {"observed": observed}),
        (10 * (HOURLY in resource.limits), {"observed": exhausted}),
    ]
    return random.choices([body for _, body in reports], [weight for weight, _ in reports])[0]
