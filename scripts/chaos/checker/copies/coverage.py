"""The situations that a run reached. A run without the essential ones proves too little."""

from __future__ import annotations

from itertools import pairwise

from ..budgets.requests import Record, Request
from .checks import global_bounds, is_over_cap
from .ledger import Ledger, region_of
from .timeline import S

_IDLE = 60 * S
# The tenants' client brings idle tenants back before this time.
_LONG_RUN = 80 * S
_WAITED = 0.2 * S
_ALWAYS = (
    "rejections of tenants in one region",
    "rejections of tenants in several regions",
    "grants in a partitioned region",
    "monthly totals with equal bounds",
)
_IN_LONG_RUNS = ("period ends", "counts of copies after an eviction", "tenants that returned after a minute")


def figures(ledger: Ledger, journal: list[Record]) -> dict[str, int]:
    requests = ledger.requests
    grants, rejections = [each for each in requests if each.is_granted], list(filter(is_over_cap, requests))
    local = sum(ledger.uses_one_region(each.lane) for each in rejections)
    totals = [global_bounds(ledger, each, "month") for each in journal if each.get("is_final")]
    ends = [start for start in ledger.timeline.starts["minute"] if requests[0].began < start < requests[-1].began]
    partitions = [each for each in ledger.timeline.outages if each["is_partition"]]

    def is_partitioned(request: Request) -> bool:
        """Counts only a region that was isolated alone, since other outages list regions that may be connected."""
        own = [each for each in partitions if each["regions"] == [region_of(request)]]
        return any(each["at"] + S < request.began and request.answered < each["until"] - S for each in own)

    def has_waited(request: Request) -> bool:
        return request.resource.endswith(".busy") and request.answered - request.began > _WAITED

    def shows_eviction(count: Record) -> bool:
        tenants = {each.lane for each in grants if region_of(each) == count["region"] and each.answered < count["at"]}
        return bool(count["count"] < len(tenants))

    return {
        "tenants' grants": len(grants),
        "tenants' requests with an unknown outcome": sum(len(each.endings) > 1 for each in requests),
        "rejections of tenants in one region": local,
        "rejections of tenants in several regions": len(rejections) - local,
        "rejections by a pause": sum(each.code == "paused" for each in requests),
        "grants in a partitioned region": sum(map(is_partitioned, grants)),
        "rejections in a partitioned region": sum(map(is_partitioned, rejections)),
        "waiters that were granted": sum(map(has_waited, grants)),
        "waiters that a budget rejected": sum(map(has_waited, rejections)),
        "monthly totals": len(totals),
        "monthly totals with equal bounds": sum(all(least == most for least, most in each) for each in totals),
        "period ends": len(ends),
        "period ends in a partition": sum(any(each["at"] < end < each["until"] for each in partitions) for end in ends),
        "counts of copies after an eviction": sum(shows_eviction(each) for each in journal if each["kind"] == "copies"),
        "tenants that returned after a minute": sum(
            any(later.began - earlier.began > _IDLE for earlier, later in pairwise(own))
            for own in ledger.by_tenant.values()
        ),
    }


def weaknesses(ledger: Ledger, found: dict[str, int]) -> list[str]:
    is_long = ledger.requests[-1].began - ledger.requests[0].began > _LONG_RUN
    return [f"the run had no {name}" for name in _ALWAYS + _IN_LONG_RUNS * is_long if not found[name]]
