"""The remaining quota that a node reports with a decision, in the syntax of the ``RateLimit`` headers."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Optional

_ITEM = re.compile(r'"([^",]+)"([^,]*)')
_PARAMETER = re.compile(r"; *([qrt])=([0-9]{1,15})(?![^; ])")


@dataclass(frozen=True)
class LimitStatus:
    """The state of one limit at the time of a decision.

    ``remaining``: the units that are left; for spend, in millionths.
    ``reset_after``: the seconds until the next unit is free, or until a calendar window resets. None for slots and for an
    unused limit.
    ``quota``: the limit's quota, or None if the server has not sent it.
    """

    remaining: int
    reset_after: Optional[float] = None
    quota: Optional[int] = field(default=None, compare=False)


def parse(header: object, policy: object = None) -> dict[str, LimitStatus]:
    """Returns the valid items of a header by name. ``policy`` is the header ``RateLimit-Policy``."""
    quotas = {name: dict(_PARAMETER.findall(parameters)).get("q") for name, parameters in _items(policy)}
    limits = {}
    for name, parameters in _items(header):
        values, quota = dict(_PARAMETER.findall(parameters)), quotas.get(name)
        if "r" in values:
            reset_after = float(values["t"]) if "t" in values else None
            limits[name] = LimitStatus(int(values["r"]), reset_after, None if quota is None else int(quota))
    return limits


def on_spend(policy: object) -> set[str]:
    """Returns the names of the limits that count money."""
    return {name for name, parameters in _items(policy) if 'ratequeue-unit="spend"' in parameters}


def _items(header: object) -> list[tuple[str, str]]:
    return _ITEM.findall(header if isinstance(header, str) else "")
