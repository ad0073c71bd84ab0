"""Checks of lanes, templates, calendar windows and pools.

They replay the decisions of the log, and take each request's lane or pool, and all settings, from
the clients' histories. The other checks still cover the totals of each ordinary resource.
"""

from __future__ import annotations

from typing import Any

from ..logs import Merged
from ..report import Check, Report
from ..world import World
from . import lanes, periods, pools, templates
from .replay import Replay


def extend(report: Report, world: World, merged: Merged, notes: dict[str, Any]) -> None:
    """Adds the checks to the report of a run in one region. A check with nothing to examine fails the run."""
    for group in merged.groups.values():
        if group.granted:
            found = checks(Replay(world, group), notes)
            report.checks += found
            report.weak += [f"{check.name} examined no {check.unit}" for check in found if not check.looked]
            if not group.covers(1, 1):
                report.weak.append(f"no dump has the start of the log of {group.name}, which some checks need")


def checks(replay: Replay, notes: dict[str, Any]) -> list[Check]:
    return [
        *lanes.shares(replay),
        lanes.fairness(replay),
        templates.limits(replay),
        templates.eviction(replay, notes["instances"]),
        *periods.checks(replay, notes["wall_offset_ns"]),
        pools.check(replay),
    ]
