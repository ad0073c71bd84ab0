"""The remaining quota that a node reports with a decision, in the syntax of the ``RateLimit`` header."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Optional

_ITEM = re.compile(r'"([^",]+)"([^,]*)')
_PARAMETER = re.compile(r"; *([rt])=([0-9]{1,15})(?![^; ])")


@dataclass(frozen=True)
class LimitStatus:
    """The state of one limit at the time of a decision.

    ``remaining``: the units that are left; for spend, in millionths.
    ``reset_after``: the seconds until the next unit is free, or until a calendar window resets. None for slots and for an
    unused limit.
    """

    remaining: int
    reset_after: Optional[float] = None


def parse(header: object) -> dict[str, LimitStatus]:
    """Returns the valid items of a header by name."""
    limits = {}
    for name, parameters in _ITEM.findall(header if isinstance(header, str) else ""):
        values = dict(_PARAMETER.findall(parameters))
        if "r" in values:
            limits[name] = LimitStatus(int(values["r"]), float(values["t"]) if "t" in values else None)
    return limits
