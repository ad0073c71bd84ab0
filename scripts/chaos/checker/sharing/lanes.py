"""Lanes: ceilings, reserves and weighted fairness. The settings of the lanes never change in a run."""

from __future__ import annotations

from collections import defaultdict
from fractions import Fraction
from itertools import combinations
from typing import Any

from ..limits import Rule
from ..logs import Decision
from ..report import Check
from ..world import cost_of
from .replay import Replay, Usage, entries


class _Lanes:
    """The settings and the waiters of one resource's lanes."""

    def __init__(self, replay: Replay, resource: str) -> None:
        self._replay = replay
        self.configured: dict[str, dict[str, Any]] = replay.specs[resource]["lanes"]
        self.waiting: dict[str, set[str]] = defaultdict(set)

    def settings(self, lane: str) -> dict[str, Any]:
        """Returns a lane's entry, with the fields and the ceilings that it inherits from `*`."""
        default, own = self.configured.get("*", {}), self.configured.get(lane, {})
        reserve = own.get("reserve", {})
        inherited = {limit: max(units, reserve.get(limit, 0)) for limit, units in default.get("max", {}).items()}
        return default | own | {"max": inherited | own.get("max", {})}

    def apply(self, decision: Decision) -> str | None:
        """Updates the waiters. Returns the decision's lane, or `None` if it has no known request."""
        request = self._replay.requests.get(decision.lease)
        if request is None:
            return None
        if decision.kind == "queued":
            self.waiting[request.lane].add(decision.lease)
        elif decision.kind in ("granted", "ended"):
            self.waiting[request.lane].discard(decision.lease)
        return request.lane


def shares(replay: Replay) -> list[Check]:
    """Checks ceilings and reserves, except in token buckets, whose refunds the log does not show by lane."""
    ceilings, reserves = Check("lane-max", "charges"), Check("lane-reserve", "charges")
    for resource in (name for name, spec in replay.specs.items() if spec.get("lanes")):
        rules = replay.rules(resource)
        for is_from_start, decisions in replay.spans(resource):
            for limit, rule in rules.items():
                if rule.algorithm != "token_bucket":
                    is_exact = is_from_start and len(rules) == 1 and (rule.kind, rule.cost) == ("concurrency", "one")
                    _Shares(_Lanes(replay, resource), limit, rule, ceilings, reserves).run(decisions, is_exact)
    return [ceilings, reserves]


class _Shares:
    """The usage of one limit by lane."""

    def __init__(self, lanes: _Lanes, limit: str, rule: Rule, ceilings: Check, reserves: Check) -> None:
        self._lanes, self._limit, self._rule = lanes, limit, rule
        self._ceilings, self._reserves = ceilings, reserves
        self._usage: dict[str, Usage] = defaultdict(lambda: Usage(limit, rule))
        self._reserved: dict[str, int] = {
            lane: each["reserve"][limit] for lane, each in lanes.configured.items() if limit in each.get("reserve", {})
        }

    def run(self, decisions: list[Decision], is_exact: bool) -> None:
        """Checks every charge. If the usage is exact, also checks that no lane waits for its unused reserve."""
        for entry in entries(decisions):
            for decision in entry:
                lane = self._lanes.apply(decision)
                if lane is not None and self._usage[lane].apply(decision):
                    self._check_ceiling(lane, decision)
                    self._check_reserves(lane, decision)
            for lane, reserve in self._reserved.items():
                if is_exact and self._lanes.waiting[lane] and self._usage[lane].at(entry[-1].time_us) < reserve:
                    self._reserves.violate(f"the lane {lane} waits although its reserve is unused", entry[-1])

    def _check_ceiling(self, lane: str, charge: Decision) -> None:
        ceiling = self._lanes.settings(lane).get("max", {}).get(self._limit)
        if ceiling is not None:
            self._ceilings.looked += 1
            if (used := self._usage[lane].at(charge.time_us)) > ceiling:
                self._ceilings.violate(f"the lane {lane} uses {used} of {self._limit}; its max is {ceiling}", charge)

    def _check_reserves(self, lane: str, charge: Decision) -> None:
        if self._reserved:
            self._reserves.looked += 1
            lanes = {*self._usage, *self._reserved}
            taken = sum(max(self._usage[each].at(charge.time_us), self._reserved.get(each, 0)) for each in lanes)
            if taken > self._rule.quota:
                text = f"{taken} of {self._limit} are used or reserved after a grant to {lane}, which is over the quota"
                self._reserves.violate(text, charge)


def fairness(replay: Replay) -> Check:
    """Checks the bound of fair queuing on resources whose lanes have only weights.

    Their requests must have one priority, and report no usage.
    """
    result = Check("lane-fair", "contested grants")
    for resource, spec in replay.specs.items():
        if spec.get("lanes") and all(set(each) == {"weight"} for each in spec["lanes"].values()):
            for _, decisions in replay.spans(resource):
                _check_fairness(result, replay, resource, decisions)
    return result


def _check_fairness(result: Check, replay: Replay, resource: str, decisions: list[Decision]) -> None:
    lanes = _Lanes(replay, resource)

    def weighted(lane: str, load: object) -> Fraction:
        return Fraction(max(1, cost_of(load, "load")), lanes.settings(lane).get("weight", 1))

    largest: dict[str, Fraction] = defaultdict(Fraction)
    served: dict[str, Fraction] = defaultdict(Fraction)
    # For each pair of lanes: the lowest and the highest lead of the first since both began to wait.
    leads: dict[tuple[str, str], tuple[Fraction, Fraction]] = {}
    for decision in decisions:
        lane = lanes.apply(decision)
        if lane is None:
            continue
        load = weighted(lane, replay.requests[decision.lease].load)
        largest[lane] = max(largest[lane], load)
        if decision.kind == "granted":
            served[lane] += load
            result.looked += any(lane in pair for pair in leads)
        for (a, b), (low, high) in list(leads.items()):
            lead = served[a] - served[b]
            low, high = leads[a, b] = min(low, lead), max(high, lead)
            if high - low > largest[a] + largest[b]:
                text = f"the weighted loads of {a} and {b} differ by {high - low} while both wait"
                result.violate(f"{text}; the bound is {largest[a] + largest[b]}", decision)
                del leads[a, b]
        pairs = combinations(sorted(name for name, leases in lanes.waiting.items() if leases), 2)
        leads = {(a, b): leads.get((a, b), (served[a] - served[b], served[a] - served[b])) for a, b in pairs}
