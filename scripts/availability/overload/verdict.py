"""Judges a seed, and repeats it if its load was not on time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ..targets import Figure
from . import targets
from .cases import Case
from .record import Record

_REPEATS_MAX = 2


@dataclass
class Verdict:
    # By the name of the target.
    figures: dict[str, Figure] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)

    @property
    def missed(self) -> list[str]:
        names = [name for name, figure in self.figures.items() if not figure.is_met]
        return ["VIOLATION"] * bool(self.violations) + names

    def reach(self, case: Case, play: Callable[[], dict[str, Record]], is_recovery_only: bool = False) -> None:
        """The last run determines the figures. A violation counts in every run, because no lag excuses it."""
        for repeats in range(_REPEATS_MAX + 1):
            records = play()
            for name in sorted(records):
                self.violations += [f"{name}: {text}" for text in targets.violations(case, records[name])]
            lag = targets.lag(*records.values())
            if lag.is_met or is_recovery_only or repeats == _REPEATS_MAX:
                break
            self.notes.append(f"repeated: {lag.text}")
        if is_recovery_only:
            self.figures = {"recovery": targets.recovery(case, records["run"])}
        else:
            self.figures = {"lag": lag, **dict(targets.judge(case, **records))}
        self.notes += targets.describe(case, records["run"])
