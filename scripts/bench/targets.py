"""Performance targets, and the Markdown tables that report them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Target:
    name: str
    goal: str
    measured: str
    is_met: bool


def print_table(header: list[str], rows: list[list[str]]) -> None:
    for cells in (header, ["---"] * len(header), *rows):
        print(f"| {' | '.join(cells)} |")
    print(flush=True)


def print_targets(targets: list[Target]) -> None:
    rows = [[each.name, each.goal, each.measured, "met" if each.is_met else "MISSED"] for each in targets]
    print_table(["Target", "Goal", "Measured", "Result"], rows)
