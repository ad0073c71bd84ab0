"""Nobody waits for what is there: the entry that makes room for the first in the queue grants it, too.

Looked at are resources that limit what is held, and nothing else, from the entry that made them: it is known for
certain then how much is free.
"""
from __future__ import annotations

import heapq
import math
from itertools import groupby

from .limits import Change, Limits, Rule
from .logs import Decision, Merged
from .recount import applied
from .report import Check
from .world import Request, World, cost_of


def check(world: World, merged: Merged) -> Check:
    result = Check("log-idle", "queues after an entry")
    for name, group in sorted(merged.groups.items()):
        for _, decisions in group.spans:
            _look(world, result, name, decisions)
    return result


def _look(world: World, result: Check, group: str, decisions: list[Decision]) -> None:
    queues: dict[str, _Queue] = {}
    # The checks in sharing/ cover resources with lanes and the members of pools.
    shared = {name for request in world.requests.values() if request.any_of or request.lane != "default"
              for name in (request.resource, *request.any_of)}
    for _, entry in groupby(decisions, key=lambda decision: decision.index):
        concerned: dict[str, Decision] = {}
        for decision in entry:
            if decision.kind == "limits_changed" and decision.number == 1 and decision.resource not in shared:
                queues[decision.resource] = _Queue(world, decision.resource)
            if decision.resource in queues:
                queues[decision.resource].take(decision)
                concerned[decision.resource] = decision
        for resource, last in concerned.items():
            queues[resource].judge(result, group, last)


class _Queue:
    """One resource, as the log has made it since its first version."""

    def __init__(self, world: World, resource: str) -> None:
        self._world, self._resource = world, resource
        # None while they are not known for certain.
        self._rules: dict[str, Rule] | None = None
        self._held: dict[str, object] = {}
        self._waiting: dict[str, Request | None] = {}
        # By priority and by arrival; those that have gone are still there.
        self._order: list[tuple[int, int, str]] = []
        self._told: set[str] = set()
        # The fencing tokens of each block's permits that are not leases yet. Each reserves a slot.
        self._blocks: dict[int, set[int]] = {}
        self._paused_until_us = 0.0

    def take(self, decision: Decision) -> None:
        lease = decision.lease
        if decision.kind == "queued":
            request = self._waiting[lease] = self._world.requests.get((self._resource, decision.said or ""))
            if request is not None:
                heapq.heappush(self._order, (request.priority, decision.index, lease))
        elif decision.kind == "granted":
            self._waiting.pop(lease, None)
            self._held[lease] = decision.amount
            for permits in self._blocks.values():
                permits.discard(decision.number)
        elif decision.kind == "ended":
            self._waiting.pop(lease, None)
            self._held.pop(lease, None)
        elif decision.kind == "block_opened":
            self._blocks[decision.number] = set(decision.amount)
        elif decision.kind == "block_ended":
            self._blocks.pop(decision.number, None)
        elif decision.kind == "paused":
            self._paused_until_us = math.inf if decision.amount is None else decision.time_us + decision.amount * 1_000
        elif decision.kind == "resumed":
            self._paused_until_us = 0.0
        elif decision.kind == "deleted":
            self._rules, self._waiting = None, {}
        elif decision.kind == "limits_changed":
            self._rules = _exactly(self._world.limits, self._resource, self._rules, decision.number)

    def judge(self, result: Check, group: str, last: Decision) -> None:
        if self._rules is None or not self._waiting or None in self._waiting.values():
            return
        if last.time_us < self._paused_until_us:
            return
        while self._order[0][2] not in self._waiting:
            heapq.heappop(self._order)
        result.looked += 1
        first = self._order[0][2]
        load = self._waiting[first].load
        reserved = sum(map(len, self._blocks.values()))
        free = {limit: rule.quota - reserved - sum(cost_of(held, rule.cost) for held in self._held.values())
                for limit, rule in self._rules.items()}
        if first not in self._told and all(cost_of(load, self._rules[limit].cost) <= left for limit, left in free.items()):
            self._told.add(first)
            result.violate(f"{group}: {first} waits for {self._resource}, is the first, and has room: {free}", last)


def _exactly(limits: Limits, resource: str, before: dict[str, Rule] | None, version: int) -> dict[str, Rule] | None:
    """The limits from a version on, if it is certain which change has made it, and they count what is held."""
    changes = limits.changes.get(resource, [])
    versions = [_version(change) for change in changes]
    if versions.count(version) != 1 or None in versions or limits.passes_over(resource):
        return None
    rules = applied(before, changes[versions.index(version)], at_most=False)
    is_steady = all((resource, limit) not in limits.unsteady for limit in rules or ())
    return rules if rules and is_steady and all(rule.kind == "concurrency" for rule in rules.values()) else None


def _version(change: Change) -> int | None:
    """What was there from the start has made the first."""
    return 1 if change.until == -float("inf") else change.version
