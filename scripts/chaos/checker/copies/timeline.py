"""The periods, caps and pauses that a region can have known at a given time. Times are monotonic nanoseconds."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from ..budgets.requests import Record, Units

S = 1e9
# Connected regions learn each other's spend, and any change of a budget, within this time.
LEARNED_WITHIN = 2 * S
# A partitioned region starts the next period 5 s after its start, at the next comparison of its copies.
_RESET_ALONE_WITHIN = 6 * S
# The global leader must notice the end of a period and commit it.
_GLOBAL_RESET_WITHIN = 0.3 * S
# The tolerance for the drift between the nodes' wall clocks and the monotonic clock.
_DRIFT = 0.1 * S


@dataclass(frozen=True)
class Terms:
    """The caps of a tenant, by limit, and its pause."""

    caps: Units
    is_paused: bool


class Timeline:
    """The outages, changes and period starts of a run. `margin` is the time by which the machine can be late."""

    def __init__(
        self, journal: list[Record], caps: dict[str, Units], starts: dict[str, list[float]], margin: float
    ) -> None:
        self.outages = sorted((each for each in journal if each["kind"] == "outage"), key=lambda each: each["at"])
        self.starts = starts
        self.margin = margin
        self._changes = [each for each in journal if each["kind"] == "change"]
        self._caps = caps
        self._delay = LEARNED_WITHIN + margin

    def outages_during(self, regions: Collection[str], since: float, until: float) -> list[Record]:
        return [
            outage
            for outage in self.outages
            if outage["at"] < until and outage["until"] > since and any(each in regions for each in outage["regions"])
        ]

    def horizon(self, regions: Collection[str], since: float) -> float:
        """Returns the time before which everything had passed between these regions and the global group."""
        horizon = since - self._delay
        while earlier := [each["at"] for each in self.outages_during(regions, horizon, since)]:
            since = min(earlier)
            horizon = since - self._delay
        return horizon

    def periods(self, limit: str, region: str, since: float, until: float) -> range:
        """Returns the numbers of the periods that a region can have been in during an interval."""
        starts = self.starts[limit]
        first = sum(self._reset_deadline(region, start) < since for start in starts)
        return range(first, sum(start - _DRIFT < until for start in starts) + 1)

    def _reset_deadline(self, region: str, start: float) -> float:
        deadline, alone = start + _GLOBAL_RESET_WITHIN + self._delay, start + _RESET_ALONE_WITHIN + self.margin
        for outage in self.outages:
            if region in outage["regions"] and outage["at"] < deadline and outage["until"] > start:
                reconnected = outage["until"] + self._delay
                deadline = max(deadline, min(reconnected, alone) if outage["is_partition"] else reconnected)
        return deadline

    def terms(self, tenant: str, region: str, since: float, until: float) -> list[Terms]:
        """Returns the terms that a region can have applied to a tenant during an interval."""
        horizon, versions = self.horizon([region], since), list(self._versions(tenant))
        replaced = [change["until"] for change, _ in versions[1:]] + [math.inf]
        pairs = zip(versions, replaced, strict=True)
        return [terms for (change, terms), end in pairs if change["at"] < until and end > horizon]

    def _versions(self, tenant: str) -> Iterator[tuple[Record, Terms]]:
        template = tenant.partition("-")[0]
        caps, override, is_paused = self._caps[template], None, False
        yield {"at": -math.inf}, Terms(caps, is_paused)
        for change in self._changes:
            if change.get("template") == template:
                caps = change["caps"]
            elif change.get("tenant") == tenant:
                override, is_paused = change.get("caps", override), change.get("is_paused", is_paused)
            else:
                continue
            yield change, Terms(override or caps, is_paused)
