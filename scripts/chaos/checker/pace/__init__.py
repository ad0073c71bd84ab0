"""Checks of adaptive resources, and of debits that end.

A *metered* limit is an adaptive one with a window of at most a minute. The checks take the pace from
the log's `paced` events, and everything else from the clients' histories and the log's grants. None
depends on how far a rejection cuts the pace or how fast successes raise it.

    replay.py   the decisions of one resource, with the settings and the paces in force
    upper.py    not too much: the quota, the pace and the debits hold
    lower.py    not too little: the pace falls only for a reason, and nobody waits for free capacity
    plants.py   violations for the checker's self-test
"""

from __future__ import annotations

from ..logs import Merged
from ..report import Report
from ..world import World
from . import lower, upper
from .replay import Replay


def extend(report: Report, world: World, merged: Merged) -> None:
    """Adds the checks to the report of a run that has adaptive resources."""
    if not world.limits.adaptive:
        return
    replays = [
        Replay(world, group, resource, own)
        for group in merged.groups.values()
        for _, decisions in group.spans
        for resource in sorted(world.limits.adaptive - world.limits.deleted)
        if (own := [decision for decision in decisions if decision.resource == resource])
    ]
    report.checks += [
        upper.rate(world),
        upper.meters(replays),
        upper.headers(replays),
        upper.debits(replays),
        lower.causes(replays),
        lower.idle(replays),
    ]
    paced = (decision for replay in replays for decision in replay.decisions if decision.kind == "paced")
    report.figures["changes of a pace"] = sum(1 for _ in paced)
