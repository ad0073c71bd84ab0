"""Reads the overload metrics of a node."""

from __future__ import annotations

import re
from collections import Counter

SHED = "ratequeue_acquires_shed_total"
DELAYED = "ratequeue_acquires_delayed_total"
OVERLOADED = "ratequeue_overloaded"

_SAMPLE = re.compile(rf"^({SHED}|{DELAYED}|{OVERLOADED})(?:\{{.*\}})? (\S+)$", re.MULTILINE)


def parse(metrics: str) -> Counter[str]:
    """Returns the sum of each metric over its labels, from the body of GET /metrics."""
    totals: Counter[str] = Counter()
    for name, value in _SAMPLE.findall(metrics):
        totals[name] += round(float(value))
    return totals
