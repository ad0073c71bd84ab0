"""Reserves a request's ``max_tokens`` against a small cap that the user has set for an hour or a day.

Sixty concurrent requests fit a cap of 20,000 tokens at an estimate of 200 each, and may then generate 2,000 each. No
provider enforces such a cap, so only a reservation can keep it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Optional

from .._core.limits import View
from .._core.resource import is_adaptive, open_limits, window_ms
from .._core.wire import Reservation
from . import caps
from .caps import Tokens
from .quotas import MINUTE_MS

_OUTPUT_COSTS = ("load", "output", "output_tokens")

QUOTA_PARTS = 10
"""One request reserves at most the quota divided by this, so that it does not block the others."""
MAXIMA_MAX = 500
"""A cap that holds this many maxima needs no reservation: a request in flight can exceed it by only 0.2 %."""


def long_token_quota(view: View) -> Optional[int]:
    """Returns the smallest quota that counts output tokens over more than a minute, and is not open."""
    unknown = open_limits(view)
    given = (limit for name, limit in view["limits"].items() if name not in unknown)
    long = (limit for limit in given if (window_ms(limit) or 0) > MINUTE_MS)
    quotas = (limit.get("quota") for limit in long if limit.get("cost") in _OUTPUT_COSTS)
    return min((quota for quota in quotas if isinstance(quota, int)), default=None)


def small_cap(view: View, maximum: int) -> Optional[int]:
    """Returns the long quota, if concurrent requests with this maximum could exceed it noticeably."""
    quota = long_token_quota(view)
    return quota if quota is not None and quota < MAXIMA_MAX * maximum else None


def reserve(estimate: Tokens, maximum: int, views: Sequence[View]) -> Tokens:
    """Raises the output of an estimate towards ``maximum``, if one of the resources that may grant it has such a cap."""
    quota = max((small_cap(view, maximum) or 0 for view in views if not is_adaptive(view)), default=0)
    if not quota:
        return estimate
    # The other limits must not be blocked either, or keep what is not used.
    for limit in (limit for view in views for limit in view["limits"].values() if limit.get("cost") in _OUTPUT_COSTS):
        if limit.get("kind") == "rate" and limit.get("true_up") in ("debit_only", "none"):
            return estimate
        if isinstance(own := limit.get("quota"), int):
            quota = min(quota, own)
    output = min(maximum, quota // QUOTA_PARTS)
    for view in views:
        output = caps.apply(caps.of_limits(view["limits"]), {**estimate, "output": output})["output"]
    return Reservation(estimate, output) if output > estimate["output"] else estimate
