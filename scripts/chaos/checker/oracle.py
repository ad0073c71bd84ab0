"""Checks that read the calls alone: each is declared where it is written."""
from __future__ import annotations

from typing import Callable

from .report import Check
from .world import World

Judge = Callable[[World, Check], None]
# By name: what it counts, why it skips, and the function.
_ORACLES: dict[str, tuple[str, str, Judge]] = {}


def oracle(name: str, unit: str, why_skipped: str = "") -> Callable[[Judge], Judge]:
    """Has a function called for every run. `unit` is what it counts in `looked`, `why_skipped` what it counts in `skipped`."""
    def note(judge: Judge) -> Judge:
        if name in _ORACLES:
            raise ValueError(f"there is an oracle {name} already: give this one another name")
        _ORACLES[name] = unit, why_skipped, judge
        return judge
    return note


def checks(world: World) -> list[Check]:
    """What each oracle finds."""
    results = []
    for name, (unit, why_skipped, judge) in _ORACLES.items():
        results.append(Check(name, unit, why_skipped=why_skipped))
        judge(world, results[-1])
    return results
