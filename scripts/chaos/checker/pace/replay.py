"""The decisions of one adaptive resource in a gapless part of a log, joined with its clients' reports."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from ..limits import Rule
from ..logs import Decision, Group
from ..world import Call, World, cost_of

OPEN_QUOTA = 10**12
# A gradual change of the pace is announced in steps of at most this share.
_STEP = 0.07
# A charge counts until its whole segment of the window has left it.
SEGMENTS = 64
_METERED_MS_MAX = 60_000


@dataclass(frozen=True)
class Pace:
    """The bounds of a limit's quota and pace."""

    quota_min: int
    quota_max: int
    least: int
    most: int
    # The last `paced` event, unless the limits have changed since.
    event: Decision | None = None


def is_metered(rule: Rule) -> bool:
    return rule.kind == "rate" and 0 < rule.window_ms <= _METERED_MS_MAX


class Replay:
    """The input of the checks that read the log."""

    def __init__(self, world: World, group: Group, resource: str, decisions: list[Decision]) -> None:
        self.world, self.resource, self.decisions = world, resource, decisions
        self._entries = group.entries
        self.name = f"{group.name}: {resource}"
        self.rules: dict[str, Rule] = world.limits.steady[resource]
        self.metered = {limit: rule for limit, rule in self.rules.items() if is_metered(rule)}
        self.is_from_start = decisions[0].kind == "limits_changed" and decisions[0].number == 1
        self._changes = world.limits.changes[resource]
        self._headroom_percent = int((self._changes[0].spec or {})["feedback"].get("headroom_percent", 0))
        self._loads = {decision.lease: decision.amount for decision in decisions if decision.kind == "granted"}
        leases = [lease for lease in world.leases.values() if lease.resource == resource]
        self._calls = [call for lease in leases for call in lease.calls]
        # The observations that may have reached the resource.
        self._observed = [call.observed for call in self._calls if call.observed]
        # The paces after the decision that `steps` has yielded last.
        self.paces: dict[str, Pace] = {}

    def steps(self) -> Iterator[tuple[Decision, bool]]:
        """Yields each decision, and whether it is the last of its entry."""
        self.paces = {limit: Pace(*self._quotas(limit, None), 1, self._quotas(limit, None)[1]) for limit in self.rules}
        for _, grouped in groupby(self.decisions, key=lambda decision: decision.index):
            entry = list(grouped)
            for decision in entry:
                if decision.kind == "limits_changed":
                    self.paces = {limit: self._changed(limit, decision.number) for limit in self.rules}
                elif decision.kind == "paced" and decision.limit in self.paces:
                    self.paces[decision.limit] = _announced(self.paces[decision.limit], decision)
                yield decision, decision is entry[-1]

    def _quotas(self, limit: str, version: int | None) -> tuple[int, int]:
        """Returns the lowest and the highest quota that a version can have."""
        told = [change for change in self._changes if version is not None and change.version == version]
        for changes in (told, self._changes):
            if quotas := [said["quota"] for change in changes if (said := change.rules().get(limit))]:
                return min(quotas), max(quotas)
        raise KeyError(limit)

    def _changed(self, limit: str, version: int) -> Pace:
        """A change has no `paced` event. It keeps the provider's limit, and may restart the estimate."""
        (quota_min, quota_max), before = self._quotas(limit, version), self.paces[limit]
        least = quota_min if version == 1 else min(quota_min, before.least, *self.reported(limit, "limit"))
        if quota_max >= OPEN_QUOTA and self.rules[limit].cost == "one":
            least = 1
        is_kept = before.event is not None and before.event.said == "provider_limit"
        return Pace(quota_min, quota_max, least, min(quota_max, before.most) if is_kept else quota_max)

    def reported(self, limit: str, field: str, default: float | None = None) -> list[Any]:
        """Returns every value that clients reported in one field of a limit's observations."""
        values = (observed[limit].get(field, default) for observed in self._observed if limit in observed)
        return [value for value in values if value is not None]

    def release(self, lease: str) -> Call | None:
        """Returns a release of a lease. Its retries have the same body."""
        known = self.world.leases.get(lease)
        return next(iter(known.releases), None) if known else None

    def late_observation_us(self, lease: str, limit: str) -> tuple[int, float] | None:
        """Returns the earliest and the latest time at which a release that returned 410 reported on a limit."""
        known = self.world.leases.get(lease)
        attempts = [call for call in (known.calls if known else ()) if limit in (call.observed or {})]
        indexes = [call.index for call in attempts if call.state == "expired" and call.index is not None]
        if not indexes:
            return None
        # The response may be to a retry. The first attempt follows every entry that a client had seen by then.
        sent = min(call.at for call in attempts)
        seen = max((call.index or 0 for call in self._calls if call.decided_by < sent), default=0)
        # An entry without decisions is not in the dump, so its neighbors bound its time.
        times = {index: entry[0].time_us for index, entry in self._entries.items() if entry}
        return (
            max((time_us for index, time_us in times.items() if index <= seen), default=0),
            min((time_us for index, time_us in times.items() if index >= min(indexes)), default=math.inf),
        )

    def cost(self, lease: str, limit: str) -> int:
        """Returns the cost of a lease, or 0 if it was granted before this part of the log."""
        return int(cost_of(self._loads[lease], self.rules[limit].cost)) if lease in self._loads else 0

    def headroom(self, pace: int) -> int:
        return 0 if pace >= OPEN_QUOTA else pace * self._headroom_percent // 100

    def needed(self, cost: int, pace: int) -> int:
        """Returns the most units of the pace that a grant needs free: its cost, or one beyond the headroom."""
        return min(max(cost, self.headroom(pace) + 1), pace)


def _announced(before: Pace, event: Decision) -> Pace:
    if event.amount is None:
        return Pace(before.quota_min, before.quota_max, before.quota_min, before.quota_max, event)
    step = 0 if event.said == "provider_limit" else math.floor(event.amount * _STEP)
    most = min(before.quota_max, event.amount + step)
    return Pace(before.quota_min, before.quota_max, event.amount - step, most, event)


def least_used(used: Any, cost: str, units: int) -> int:
    """Returns the least that remains of a charge after a release has reported `used`."""
    if used is None or cost == "one":
        return units
    return min(units, int(cost_of(used, cost)))
