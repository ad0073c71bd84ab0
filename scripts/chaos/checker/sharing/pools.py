"""Pools: the first member that can grant does, no waiter is overtaken, and the other places vanish.

The members must have one concurrency limit that never changes, and their requests one priority.
"""

from __future__ import annotations

from ..logs import Decision
from ..report import Check
from ..world import cost_of
from .replay import Replay, Usage, entries


class _Member:
    """The state of one member."""

    def __init__(self, replay: Replay, name: str) -> None:
        [(limit, self._rule)] = replay.rules(name).items()
        self._usage = Usage(limit, self._rule)
        self._is_paused = False
        self.queue: list[str] = []

    def apply(self, decision: Decision) -> None:
        self._usage.apply(decision)
        if decision.kind == "queued":
            self.queue.append(decision.lease)
        elif decision.kind in ("paused", "resumed"):
            self._is_paused = decision.kind == "paused"
        elif decision.kind in ("granted", "ended", "withdrawn") and decision.lease in self.queue:
            self.queue.remove(decision.lease)

    def fits(self, load: object, now_us: int) -> bool:
        return not self._is_paused and self._usage.at(now_us) + cost_of(load, self._rule.cost) <= self._rule.quota


def check(replay: Replay) -> Check:
    result = Check("pool", "grants")
    names = {name for request in replay.world.requests.values() for name in request.any_of}
    for is_from_start, decisions in replay.spans(*names):
        members = {name: _Member(replay, name) for name in sorted(names)}
        for entry in entries(decisions):
            for decision in entry:
                if decision.kind == "granted" and decision.lease in replay.requests:
                    _check_grant(result, replay, members, decision, is_from_start)
                members[decision.resource].apply(decision)
            _check_places(result, replay, members, entry)
            for name, member in members.items():
                head = replay.requests.get(member.queue[0]) if member.queue else None
                if is_from_start and head and member.fits(head.load, entry[-1].time_us):
                    result.violate(f"{member.queue[0]} is first in {name} and fits, but waits", entry[-1])
    return result


def _check_grant(result: Check, replay: Replay, members: dict[str, _Member], grant: Decision, is_exact: bool) -> None:
    request, queue = replay.requests[grant.lease], members[grant.resource].queue
    result.looked += bool(request.any_of)
    if queue and queue[0] != grant.lease and (is_exact or grant.lease in queue):
        result.violate(f"{grant.lease} overtakes {queue[0]} in {grant.resource}", grant)
    if grant.resource not in (request.any_of or [request.resource]):
        result.violate(f"{grant.lease} is granted by a resource that it did not name", grant)
    elif is_exact and request.any_of and grant.lease not in queue:
        for name in request.any_of[: request.any_of.index(grant.resource)]:
            if not members[name].queue and members[name].fits(request.load, grant.time_us):
                result.violate(f"{grant.lease} skips {name}, which is listed earlier and could grant it", grant)


def _check_places(result: Check, replay: Replay, members: dict[str, _Member], entry: list[Decision]) -> None:
    """After an entry, a lease waits in all the queues of its pool, or in none once it is granted or has ended."""
    last = {each.lease: each for each in entry if each.kind in ("queued", "granted", "ended")}
    for lease, decision in last.items():
        if (request := replay.requests.get(lease)) and request.any_of:
            places = [name for name, member in members.items() if lease in member.queue]
            expected = sorted(request.any_of) if decision.kind == "queued" else []
            if places != expected:
                result.violate(f"{lease} has places in {places} instead of {expected}", decision)
