"""A check that reads the calls alone: it is declared where it is written, and found there."""
from __future__ import annotations

from dataclasses import dataclass
from types import ModuleType
from typing import Callable

from .report import Check
from .world import World

Judge = Callable[[World, Check], None]


@dataclass(frozen=True)
class _Oracle:
    name: str
    unit: str
    why_skipped: str
    judge: Judge

    def check(self, world: World) -> Check:
        result = Check(self.name, self.unit, why_skipped=self.why_skipped)
        self.judge(world, result)
        return result


def oracle(name: str, unit: str, why_skipped: str = "") -> Callable[[Judge], _Oracle]:
    """Makes a check of a function. `unit` is what it counts in `looked`, `why_skipped` what it counts in `skipped`."""
    return lambda judge: _Oracle(name, unit, why_skipped, judge)


def checks(world: World, *modules: ModuleType) -> list[Check]:
    """What the oracles of these modules find, in the order in which they are written."""
    return [each.check(world) for module in modules for each in vars(module).values() if isinstance(each, _Oracle)]
