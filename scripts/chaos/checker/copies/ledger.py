"""The least and the most that a tenant's requests can have counted in a region, or in the global budget."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from ..budgets.requests import Request
from .timeline import Timeline

GLOBAL = "global"


def region_of(request: Request) -> str:
    """Returns the placement of its resource. The global group counts as one more region."""
    return request.resource.partition(".")[0]


@dataclass(frozen=True)
class Observation:
    """A decision or a read that saw a tenant's usage in one region, at some time in an interval."""

    tenant: str
    region: str
    since: float
    until: float
    request: Request | None = None

    @classmethod
    def of(cls, request: Request) -> Observation:
        return cls(request.lane, region_of(request), request.began, request.answered, request)


class Ledger:
    """The requests of all tenants."""

    def __init__(self, requests: list[Request], timeline: Timeline) -> None:
        self.requests, self.timeline = requests, timeline
        self.by_tenant: dict[str, list[Request]] = defaultdict(list)
        for request in requests:
            self.by_tenant[request.lane].append(request)

    def uses_one_region(self, tenant: str) -> bool:
        return len(set(map(region_of, self.by_tenant[tenant]))) == 1

    def bounds(self, seen: Observation, limit: str) -> list[tuple[int, int]]:
        """Returns the least and the most usage of a limit, for each period in which the observation can have been."""
        others = [each for each in self.by_tenant[seen.tenant] if each is not seen.request and not each.is_rejected]
        bounds = []
        for period in self.timeline.periods(limit, seen.region, seen.since, seen.until):
            charges = [list(self._charges(other, seen, limit, period)) for other in others]
            bounds.append((sum(map(min, charges)), sum(map(max, charges))))
        return bounds

    def _charges(self, other: Request, seen: Observation, limit: str, period: int) -> Iterator[int]:
        """Yields the amounts that a request can have contributed to an observation in a period."""
        region, own = region_of(other), seen.request
        is_local = region == seen.region
        since = seen.since if is_local else self.timeline.horizon([region, seen.region], seen.since)
        if is_local and own and own.is_granted and other.is_granted:
            can_precede = must_precede = other.response["token"] < own.response["token"]
        else:
            can_precede, must_precede = other.began < seen.until, other.is_granted and other.answered < since
        if not must_precede:
            yield 0
        if not can_precede:
            return
        for granted_in in self.timeline.periods(limit, region, other.began, other.answered):
            if other.release_known > since:
                yield other.estimate if granted_in == period else 0
            if other.release_sent < seen.until:
                for released_in in self.timeline.periods(limit, region, other.release_sent, other.release_known):
                    yield from _after_release(other, period, granted_in, max(granted_in, released_in))


def _after_release(request: Request, period: int, granted_in: int, released_in: int) -> Iterator[int]:
    """A refund is lost once the grant's period has ended. An excess then counts in the new one, unless it is late."""
    is_late = [receipt["outcome"] != "ok" for receipt in request.receipts[:1]] or [False, True]
    for ending in request.endings:
        if granted_in == period:
            yield ending.cost if released_in == period else request.estimate
        elif released_in == period:
            yield from (0 if late else max(0, ending.cost - request.estimate) for late in is_late)
        else:
            yield 0
