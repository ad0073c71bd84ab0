"""Templates: every instance keeps its limits through changes, overrides and eviction.

A history records the changes of a template under its `match`, and those of an override under
`override of NAME`, where an empty definition is a deletion. Changes alter only quotas.
"""

from __future__ import annotations

import math
from collections import defaultdict

from ..limits import Change
from ..logs import Decision
from ..report import Check
from .replay import Replay, Usage

_EVICTED_WITHIN_US = 60_000_000


class _Quota:
    """The values that a quota may have had at each index. `None` stands for no override."""

    def __init__(self, replay: Replay, name: str, limit: str) -> None:
        changes = [Change(name, None, -math.inf, spec={})] if name.startswith("override of ") else []
        changes += [c for c in replay.world.limits.changes.get(name, []) if c.patch is None or limit in c.patch]
        self._values: list[tuple[int, float, int | None]] = []
        for change in changes:
            # Only a change that began after this one had succeeded replaces it for certain.
            replaced = min((later.until for later in changes if later.at > change.until), default=math.inf)
            quota = (change.rules().get(limit) or {}).get("quota")
            self._values.append((replay.last_before(change.at), replay.first_after(replaced), quota))

    def at(self, index: int) -> set[int | None]:
        return {quota for after, before, quota in self._values if after < index < before}


def _instances(replay: Replay, pattern: str, decisions: list[Decision]) -> dict[str, list[Decision]]:
    by_name: dict[str, list[Decision]] = defaultdict(list)
    for decision in decisions:
        if decision.resource.startswith(pattern.removesuffix("*")) and decision.lease in replay.requests:
            by_name[decision.resource].append(decision)
    return by_name


def limits(replay: Replay) -> Check:
    """Checks every charge of an instance. Usage is never reset here, so eviction must not lose any."""
    result = Check("instance", "charges")
    for pattern in (name for name in replay.specs if name.endswith("*")):
        for limit, rule in replay.rules(pattern).items():
            template = _Quota(replay, pattern, limit)
            for _, span in replay.group.spans:
                for name, decisions in _instances(replay, pattern, span).items():
                    override, usage = _Quota(replay, f"override of {name}", limit), Usage(limit, rule)
                    for charge in filter(usage.apply, decisions):
                        quotas = override.at(charge.index)
                        quotas |= template.at(charge.index) if None in quotas else set()
                        used, quota = usage.at(charge.time_us), max(filter(None, quotas), default=0)
                        result.looked += 1
                        if used > quota:
                            result.violate(f"{name} uses {used} of {limit}; its quota is at most {quota}", charge)
    return result


def eviction(replay: Replay, listed: dict[str, list[str]]) -> Check:
    """Checks that instances that were idle for a minute are gone.

    `listed` has the instances at the end of the run, for templates that only limit concurrency.
    """
    result = Check("eviction", "idle instances")
    _, span = replay.group.spans[-1]
    for pattern, names in listed.items():
        for name, decisions in _instances(replay, pattern, span).items():
            # An instance is kept for longer after an expiry, since the holder can still report usage.
            has_expiry = any(decision.said == "expired" for decision in decisions)
            last = decisions[-1]
            if last.kind == "ended" and not has_expiry and last.time_us + _EVICTED_WITHIN_US < span[-1].time_us:
                result.looked += 1
                if name in names:
                    result.violate(f"{name} still exists after being idle for over a minute", last)
    return result
