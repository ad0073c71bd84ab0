"""How much is admitted: in a window, and by a bucket.

A grant lies between `asked` and `granted` of its lease; it counts for a span of time when the whole of that lies in
it. Log time is never faster than the clients' clock, but for the error of two clocks, so what lies in a span of theirs
lies in one of log time that is no longer.

A release that gives back takes off what it may have given back, from its begin on. Debts make a server stricter, and
are not counted.
"""
from __future__ import annotations

import heapq
import math
from bisect import bisect_right, insort
from collections import Counter
from dataclasses import dataclass, replace

from .limits import Bound, Rule
from .logs import Merged
from .oracle import oracle
from .report import Check
from .world import CLOCK_PARTS, HELD, MS, S, Call, Lease, World

_SHOWN = 8
# Longer spans of a bucket are not looked at, nor more of them at once.
_SPAN_MAX_NS = 120 * S
_BEGINS_MAX = 4_096
# A grant is charged again when its first delivery is later than the larger of these: docs/guarantees.md.
_LATE_MS = 250
_LATE_PARTS_OF_WINDOW = 20
_RECHARGES_MAX = 2
# A grant of a global resource may also take four round trips. Clusters of several regions run with the default of 150 ms.
_GLOBAL_LATE_MS = _LATE_MS + 4 * 150


@dataclass
class _Grant:
    lease: Lease
    since: int
    until: int
    units: int
    # What a release that began then may have given back.
    back: int
    back_at: float


@oracle("rate", "grants", why_skipped="grants whose call was longer than the window")
def _rate(world: World, result: Check) -> None:
    limits = _sliding(world)
    judged = {resource for resource, _, _, _ in limits}
    by_resource: dict[str, list[Lease]] = {}
    for lease in world.leases.values():
        if lease.granted < math.inf and lease.resource in judged:
            by_resource.setdefault(lease.resource or "", []).append(lease)
    result.looked = sum(map(len, by_resource.values()))

    for resource, limit, rule, bound in limits:
        grants = [_grant(lease, limit, rule) for lease in by_resource.get(resource, ())]
        grants = sorted((grant for grant in grants if grant.units > 0), key=lambda grant: grant.until)
        judge = _window if rule.algorithm == "sliding_window" else _bucket
        most = judge(result, f"{resource} {limit}", rule, bound, grants)
        result.saw_in_use(resource, most)


def delivery(world: World, merged: Merged) -> Check:
    """The rate limits also hold by the time at which clients first hear of their grants."""
    result = Check("delivery", "first deliveries", why_skipped="grants whose first response reported no age")
    first: dict[str, list[tuple[Lease, Call]]] = {}
    for lease in world.leases.values():
        call = next((call for call in lease.calls if call.rank == HELD and call.is_ok), None)
        if call is None:
            continue
        # A read that does not wait reports the lease as it is.
        if call.age_ms is None or not _delivers(call):
            result.skipped += 1
            continue
        first.setdefault(lease.resource or "", []).append((lease, call))

    recharges = Counter(decision.lease for group in merged.groups.values() for _, decisions in group.spans
                        for decision in decisions if decision.kind == "recharged")
    # The server delivers these however late they are, so they count from the charge that they report.
    ages = {lease.id: (call.age_ms + 1) * MS for pairs in first.values() for lease, call in pairs
            if recharges[lease.id] >= _RECHARGES_MAX or _hides_recharges(merged, lease, call)}
    # A late repetition tells the server that the first response was lost, so its deferral refunds that delivery.
    repeated = {lease.id: min(repeats) for pairs in first.values() for lease, call in pairs
                if (repeats := [each.at for each in lease.calls if _delivers(each) and each.until > call.until])
                and _may_be_deferred(merged, lease)}
    for resource, limit, rule, bound in _sliding(world):
        is_global = any(lease.group == "global" for lease, _ in first.get(resource, ()))
        late = max(_GLOBAL_LATE_MS if is_global else _LATE_MS, rule.window_ms // _LATE_PARTS_OF_WINDOW) * MS
        grants = [replace(_grant(lease, limit, rule), until=int(call.until),
                          since=int(max(lease.asked, world.margin.made_since(call) - max(late, ages.get(lease.id, 0)))))
                  for lease, call in first.get(resource, ())]
        grants = [replace(grant, back=grant.units, back_at=min(grant.back_at, repeated[grant.lease.id]))
                  if grant.lease.id in repeated else grant for grant in grants]
        result.looked += len(grants)
        grants = sorted((grant for grant in grants if grant.units > 0), key=lambda grant: grant.until)
        (_window if rule.algorithm == "sliding_window" else _bucket)(result, f"{resource} {limit}", rule, bound, grants)
    return result


def _delivers(call: Call) -> bool:
    return call.do == "acquire" or call.do == "look" and bool(call.span_ms)


def _may_be_deferred(merged: Merged, lease: Lease) -> bool:
    group = merged.groups.get(lease.group)
    return group is None or lease.id in group.deferred or group.has_gap_in(lease.id)


def _hides_recharges(merged: Merged, lease: Lease, call: Call) -> bool:
    """Returns true if the dumps have a gap in a lease's life, and its TTL shows enough loss for every recharge."""
    group = merged.groups.get(lease.group)
    if group is None or lease.request is None or lease.request.ttl_ms is None:
        return False
    return may_be_recharged(call, lease.request.ttl_ms, _RECHARGES_MAX) and group.has_gap_in(lease.id)


def may_be_recharged(call: Call, ttl_ms: int, times: int = 1) -> bool:
    """Returns true if the times in a response fit a lease that was recharged this often.

    A lease's age and its remaining time add up to its TTL, even by a stale clock. A recharge resets the age, but does not
    restore the TTL that was spent before the deferral: at least _LATE_MS.
    """
    return call.age_ms is not None and (call.left or 0) + call.age_ms <= ttl_ms - times * _LATE_MS


@oracle("refund", "refunds told", why_skipped="refunds of leases whose charges nobody was told")
def _refund(world: World, result: Check) -> None:
    """No more is given back than was left unused. The counts of grants, here and in the logs, take off what the server says."""
    for lease in world.leases.values():
        for call in lease.releases:
            for limit, back in (call.refunded or {}).items():
                if lease.charged is None:
                    result.skipped += 1
                    continue
                result.looked += 1
                # It is answered as the release that was decided first: any that had begun by then.
                unused = max(_given_back(lease, each.used, "load", lease.charged.get(limit, 0)) for each in lease.releases if each.at <= call.until)
                if back > unused:
                    result.violate(f"{lease.id} is given back {back} of {limit}, and left {unused} unused", call)


def _sliding(world: World) -> list[tuple[str, str, Rule, Bound]]:
    """The rate limits other than calendar windows, which sharing/periods.py checks."""
    return [each for each in world.limits.of_kind("rate") if each[2].algorithm != "fixed_window"]


def _grant(lease: Lease, limit: str, rule: Rule) -> _Grant:
    units = lease.costs(limit, rule.cost)
    releases, back_at = lease.releases, lease.released
    # All releases of a lease are answered as the first one that was decided.
    told = next((call.refunded for call in releases if call.is_ok and call.refunded is not None), None)
    if told is not None:
        back = told.get(limit, 0)
    else:
        back = max((_given_back(lease, call.used, rule.cost, units) for call in releases), default=0)
    # A grant that no client heard of may have been deferred, which refunds it.
    if lease.is_lapsed or lease.told_held == math.inf:
        back, back_at = units, lease.asked
    return _Grant(lease, int(lease.asked), int(lease.granted), units, min(back, units), back_at)


def _given_back(lease: Lease, used: object, cost: str, units: int) -> int:
    """At most so much is given back by a release."""
    if used is None:
        return 0
    if isinstance(used, dict) and cost == "load":
        # A dimension that the map omits keeps its charge, and an empty map corrects nothing.
        load = lease.request.load if lease.request else None
        used = sum(((load if isinstance(load, dict) else {}) | used).values()) if used else units
    return max(0, units - used) if isinstance(used, int) and cost == "load" else units


def _window(result: Check, name: str, rule: Rule, bound: Bound, grants: list[_Grant]) -> float:
    width = rule.window_ms * MS * (CLOCK_PARTS - 1) // CLOCK_PARTS
    begins: list[tuple[int, int]] = []
    backs: list[tuple[float, int]] = []
    counted: dict[int, int] = {}
    used, most = 0, 0.0
    for nth, grant in enumerate(grants):
        if grant.since < grant.until - width:
            result.skipped += 1
            continue
        while backs and backs[0][0] < grant.until:
            _, given = heapq.heappop(backs)
            if given in counted:
                counted[given] -= grants[given].back
                used -= grants[given].back
        while begins and begins[0][0] < grant.until - width:
            used -= counted.pop(heapq.heappop(begins)[1])

        counted[nth] = grant.units
        if grant.back and grant.back_at < grant.until:
            counted[nth] -= grant.back
        elif grant.back:
            heapq.heappush(backs, (grant.back_at, nth))
        used += counted[nth]
        heapq.heappush(begins, (grant.since, nth))
        quota = bound.quota(grant.since, grant.until)
        most = max(most, used / quota if quota else 0.0)
        if used > quota:
            result.violate(f"{name}: {used} were granted for certain in {width / MS:.3f} ms until "
                           f"{grant.until / MS:.3f} ms, and {quota:g} was the highest quota of {rule.window_ms} ms: "
                           f"{len(counted)} grants",
                           *(_shown(grants[one], units) for one, units in list(counted.items())[-_SHOWN:]))
    return most


def _bucket(result: Check, name: str, rule: Rule, bound: Bound, grants: list[_Grant]) -> float:
    spans = _Spans(rule.window_ms * MS)
    backs: list[tuple[float, int]] = []
    most = 0.0
    for nth, grant in enumerate(grants):
        spans.forget(grant.until - _SPAN_MAX_NS)
        quota = bound.quota(spans.since(grant.since), grant.until)
        if quota == math.inf:
            spans, backs = _Spans(rule.window_ms * MS), []
            continue
        while backs and backs[0][0] < grant.until:
            given = grants[heapq.heappop(backs)[1]]
            spans.add(given.since, -given.back, quota)
        units = grant.units
        if grant.back and grant.back_at < grant.until:
            units -= grant.back
        elif grant.back:
            heapq.heappush(backs, (grant.back_at, nth))

        spans.add(grant.since, units, quota)
        excess, since = spans.most(grant.until, quota)
        burst = bound.burst(grant.since, grant.until)
        most = max(most, excess / burst if burst else 0.0)
        # A unit is not split: what is counted exactly is not rounded.
        if excess > burst:
            inside = [one for one in grants[max(0, nth - 2_000):nth + 1] if one.since >= since]
            span = f"from {since / MS:.3f} to {grant.until / MS:.3f} ms"
            result.violate(f"{name}: {span} {excess:.3f} more were granted for certain than a quota of {quota:g} "
                           f"refills in {rule.window_ms} ms, and {burst:g} is the burst",
                           *(_shown(one, one.units) for one in inside[-_SHOWN:]))
    return most


class _Spans:
    """The spans of time that begin at a grant, and what was granted in each beyond the refill.

    The value of a begin `s` is `refill * s + granted since s`; the excess until `e` is the highest value less
    `refill * e`. A grant raises the values of all begins up to its own. So a begin whose value is not above that
    of an earlier one never will be, and is dropped: values rise along the list, and only their steps are kept.
    All is scaled by the window and the error of clocks, and whole.
    """

    def __init__(self, window_ns: int) -> None:
        self._window = window_ns * CLOCK_PARTS
        self._quota = 0
        self._begins: list[int] = []
        # The step from the begin before; the first one is never read.
        self._steps: list[int] = []
        self._last = 0

    def since(self, otherwise: float) -> float:
        return self._begins[0] if self._begins else otherwise

    def forget(self, before: int) -> None:
        """Drops the begins before an instant."""
        old = bisect_right(self._begins, before)
        del self._begins[:old], self._steps[:old]

    def add(self, at: int, units: int, quota: float) -> None:
        """Grants so much at, or after, an instant."""
        self._refill(quota)
        if units > 0:
            self._begin(at)
        # Those up to it are raised: the step behind them becomes lower.
        behind = bisect_right(self._begins, at)
        if behind == 0:
            return
        raised = units * self._window
        if behind == len(self._begins):
            self._last += raised
            return
        self._steps[behind] -= raised
        while behind < len(self._begins) and self._steps[behind] <= 0:
            step = self._steps.pop(behind)
            self._begins.pop(behind)
            if behind < len(self._begins):
                self._steps[behind] += step
            else:
                self._last -= step

    def most(self, until: int, quota: float) -> tuple[float, int]:
        """The highest excess of all spans until then, in units, and where its span begins."""
        excess = self._last - self._rate * until
        return excess / self._window, self._begins[-1] if self._begins else until

    @property
    def _rate(self) -> int:
        return self._quota * (CLOCK_PARTS + 1)

    def _refill(self, quota: float) -> None:
        """Another quota: a higher one may have refilled all the time, so that the spans begin anew."""
        if int(quota) != self._quota:
            had = list(self._begins), list(self._steps), self._last
            more = (int(quota) - self._quota) * (CLOCK_PARTS + 1)
            self._quota = int(quota)
            begins, steps, last = had
            if not begins:
                return
            # Each value grows with its begin, and each step with the time between the two.
            for nth in range(1, len(begins)):
                steps[nth] += more * (begins[nth] - begins[nth - 1])
            self._begins, self._steps, self._last = begins, steps, last + more * begins[-1]
            self._drop()

    def _drop(self) -> None:
        """Drops all begins that are not above an earlier one."""
        nth = 1
        while nth < len(self._begins):
            if self._steps[nth] > 0:
                nth += 1
                continue
            step = self._steps.pop(nth)
            self._begins.pop(nth)
            if nth < len(self._begins):
                self._steps[nth] += step
            else:
                self._last -= step

    def _begin(self, at: int) -> None:
        """A span may begin here. What was granted since is at least what was granted since the next begin."""
        place = bisect_right(self._begins, at)
        if place and self._begins[place - 1] == at:
            return
        if place == len(self._begins):
            value = self._rate * at
            if place and value <= self._last:
                return
            step = value - self._last
            self._last = value
        else:
            step = self._between(place, at)
            if step is None:
                return
        insort(self._begins, at)
        self._steps.insert(place, step)
        if len(self._begins) > _BEGINS_MAX:
            del self._begins[0], self._steps[0]

    def _between(self, place: int, at: int) -> int | None:
        """The step to a new begin before another one; `None` when it is not above the one before."""
        to_next = self._rate * (self._begins[place] - at)
        step = self._steps[place] - to_next
        if place and step <= 0:
            return None
        self._steps[place] = to_next
        return step


def _shown(grant: _Grant, units: int) -> str:
    calls = [call for call in grant.lease.calls if call.until == grant.until]
    span = f"{grant.since / MS:.3f} to {grant.until / MS:.3f} ms"
    return f"{grant.lease.id}: {units} of {grant.units}, {span}: {calls[0]}"
