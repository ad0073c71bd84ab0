"""Lowers an estimated load to what a resource can ever grant, so that the provider decides whether it is too large."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Optional

from .profiles import COUNT_MAX

Tokens = dict[str, int]
"""A load with ``input`` and ``output``."""
Caps = Mapping[str, int]
"""The largest ``input``, ``output`` and ``load``, which is their sum."""

_COSTS = {"input": "input", "input_tokens": "input", "output": "output", "output_tokens": "output", "load": "load"}


def of_limits(limits: Mapping[str, Mapping[str, Any]]) -> Caps:
    caps: dict[str, int] = {}
    for limit in limits.values():
        cost, quota = _COSTS.get(str(limit.get("cost"))), limit.get("quota")
        if cost is not None and isinstance(quota, int):
            burst = limit.get("burst") or quota
            caps[cost] = min(caps.get(cost, COUNT_MAX), max(burst, quota) if limit.get("overdraft") else burst)
    return caps


def of_rejection(cost: Optional[int], capacity: Optional[int], load: Tokens) -> Caps:
    """Returns the capacity that the server named when it rejected the cost of a load as too large."""
    if capacity is None:
        return {}
    costs = {"input": load["input"], "output": load["output"], "load": sum(load.values())}
    return next(({name: capacity} for name, amount in costs.items() if amount == cost), {})


def apply(caps: Caps, load: Tokens) -> Tokens:
    total = caps.get("load", COUNT_MAX)
    prompt = min(load["input"], caps.get("input", total), total)
    return {"input": prompt, "output": min(load["output"], caps.get("output", total), total - prompt)}
