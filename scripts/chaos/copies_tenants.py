"""The tenants of the scenario `copies`: their budgets, the resources that they use, and when they are active.

A tenant's name starts with that of its template. Tenants with a monthly cap are replaced after a
short visit, so that some are close to their caps at every fault. Those with a cap per minute stay.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

GLOBAL = "global"
# The caps of each template, by calendar period. A limit is named after its period. An average request costs 190.
CAPS = {"month": {"month": 1_400}, "minute": {"minute": 1_400, "month": 3_800}}
PRICES = {"input": 1_000_000, "output": 4_000_000, "cache_read": 1_000_000}
# The slots of each region's resources. Requests wait for `busy`. The global group has only `model`.
SLOTS = {"model": 1_000, "busy": 1}
_VISIT_S = 12


@dataclass(frozen=True)
class Stream:
    """A source of requests, which belong to one tenant at a time."""

    name: str
    placements: list[str]
    per_s: float
    # The offset of its visits, or None if its tenant is never replaced.
    offset_s: int | None = None

    def tenant(self) -> str:
        if self.offset_s is None:
            return self.name
        return f"{self.name}-{int(time.monotonic() + self.offset_s) // _VISIT_S}"


def streams(regions: list[str]) -> list[Stream]:
    return [
        *(Stream(f"month-{region}", [region], 0.8, 4 * number) for number, region in enumerate(regions)),
        *(Stream(f"minute-{region}", [region], 0.5) for region in regions),
        Stream("month-regions", regions, 1.0, 2),
        Stream("month-world", [*regions, GLOBAL], 1.0, 8),
        Stream("minute-regions", regions, 0.7),
    ]


def resources(regions: list[str]) -> list[str]:
    return [*(f"{region}.{kind}" for region in regions for kind in SLOTS), f"{GLOBAL}.model"]
