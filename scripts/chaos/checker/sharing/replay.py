"""The log of one group, joined with the clients' requests and related to their clock."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import accumulate, groupby
from typing import Any

from ..limits import Rule
from ..logs import Decision, Group
from ..world import Request, World, cost_of


class Replay:
    """The input of every sharing check."""

    def __init__(self, world: World, group: Group) -> None:
        self.world, self.group = world, group
        # The first definition of each resource, and of each template by its `match`.
        self.specs: dict[str, dict[str, Any]] = {
            name: changes[0].spec for name, changes in world.limits.changes.items() if changes and changes[0].spec
        }
        by_key = {request.key: request for request in world.requests.values()}
        arrivals = [each for each in (*group.queued.values(), *group.granted.values()) if each.said in by_key]
        # The request of each lease, even if no client received its id.
        self.requests: dict[str, Request] = {each.lease: by_key[each.said] for each in arrivals}

        received = sorted(
            (call.until, call.index) for lease in world.leases.values() for call in lease.calls if call.index
        )
        self._received = [until for until, _ in received]
        self._highest = [0, *accumulate((index for _, index in received), max)]
        sent = sorted((self.requests[each.lease].began, each.index) for each in arrivals)
        self._sent = [began for began, _ in sent]
        self._lowest = [*accumulate((index for _, index in reversed(sent)), min, initial=math.inf)][::-1]

    def last_before(self, time_ns: float) -> int:
        """Returns the highest index that was certainly committed before a time of the clients' clock."""
        return self._highest[bisect_left(self._received, time_ns)]

    def first_after(self, time_ns: float) -> float:
        """Returns the lowest index that was certainly appended after that time, or infinity."""
        return self._lowest[bisect_left(self._sent, time_ns)]

    def spans(self, *resources: str) -> Iterator[tuple[bool, list[Decision]]]:
        """Yields the decisions of resources for each gapless part of the log, and whether it starts at entry 1."""
        for is_from_start, decisions in self.group.spans:
            yield is_from_start, [decision for decision in decisions if decision.resource in resources]

    def rules(self, name: str) -> dict[str, Rule]:
        return {limit: Rule.of(spec) for limit, spec in self.specs[name]["limits"].items()}


def entries(decisions: Iterable[Decision]) -> Iterator[list[Decision]]:
    """Groups decisions by log entry."""
    return (list(entry) for _, entry in groupby(decisions, key=lambda decision: decision.index))


class Usage:
    """A lower bound of the units that one limit counts: debits and charges before a gap are missing.

    It covers concurrency and sliding windows, and a fixed window within one period.
    """

    def __init__(self, limit: str, rule: Rule) -> None:
        self._limit, self._rule = limit, rule
        self._costs: dict[str, int] = {}
        # The log time and the remaining units of each lease's charge.
        self._charges: dict[str, tuple[int, int]] = {}

    def apply(self, decision: Decision) -> bool:
        """Books a decision. Returns true if it is a charge."""
        lease, is_rate = decision.lease, self._rule.kind == "rate"
        if decision.kind == "granted":
            self._costs[lease] = cost_of(decision.amount, self._rule.cost)
        if decision.kind == "granted" or (decision.kind == "recharged" and is_rate):
            self._charges[lease] = decision.time_us, self._costs.get(lease, 0)
            return True
        if decision.kind == "ended" and not is_rate:
            self._charges.pop(lease, None)
        elif decision.kind in ("ended", "deferred", "refunded") and lease in self._charges:
            time_us, units = self._charges[lease]
            self._charges[lease] = time_us, max(0, units - (decision.amount or {}).get(self._limit, 0))
        return False

    def at(self, now_us: int) -> int:
        if self._rule.window_ms:
            since_us = now_us - self._rule.window_ms * 1_000
            self._charges = {lease: charge for lease, charge in self._charges.items() if charge[0] > since_us}
        return sum(units for _, units in self._charges.values())

    def keep_only(self, lease: str) -> None:
        """Starts a new period with the charge of one lease."""
        self._charges = {lease: self._charges[lease]}
