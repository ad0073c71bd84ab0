"""Draws a cluster and a lasting fault from a seed."""

from __future__ import annotations

import dataclasses
import random
from dataclasses import dataclass, replace

ROWS = ("sick", "election", "backlog", "copies", "healthy")
# The cluster has this long to adapt to a fault.
GRACE_S = 30.0

# The row of a seed, by its last digit. The row `sick` has by far the most combinations.
_ROW_BY_DIGIT = ("sick", *ROWS, "sick", "sick", "sick", "sick")
_NODE_FAULTS = ("slow_disk", "slow_disk", "hung_disk", "starved", "no_clients")
_CUTS = ("cut", "no_send", "no_receive", "flapping")
_LINK_FAULTS = (*_CUTS, "loss", "delay")
# The range of each fault's amount: the ms of a sync, the ms of a stall, the percentage of lost packets, the ms added to
# a round trip, and the ms for which a link is down.
_AMOUNTS = {
    "slow_disk": (20, 1_000),
    "starved": (50, 400),
    "loss": (2, 30),
    "delay": (20, 600),
    "flapping": (500, 6_000),
}


@dataclass(frozen=True)
class Case:
    """One combination. Times are seconds after the fault begins."""

    seed: int
    row: str
    # Each region has three nodes.
    regions: int = 1
    round_trip_ms: int = 0
    fault: str = ""
    amount: int = 0
    # The links that a link fault affects: see `Sickness._choose_links`.
    links: str = ""
    # The sick node is the "leader" or a "follower" of the "regional" or the "global" group.
    group: str = ""
    role: str = ""
    # A second node gets "SIGKILL" or "SIGTERM" at `stop_at_s`. It starts again after `down_s`, unless that is 0.
    stop: str = ""
    stop_at_s: float = 0
    down_s: float = 0
    end_s: float = GRACE_S + 20

    def __str__(self) -> str:
        return " ".join(f"{name}={value}" for name, value in dataclasses.asdict(self).items() if value)


def draw(seed: int, row: str | None = None) -> Case:
    """Returns the case of a seed, in the given row or else in the seed's own."""
    row = row or _ROW_BY_DIGIT[seed % 10]
    rng = random.Random(f"availability {row} {seed}")
    rows = {"sick": _sick, "election": _election, "backlog": _backlog, "copies": _copies, "healthy": _healthy}
    return rows[row](Case(seed, row), rng)


def _with_regions(case: Case, rng: random.Random, probability: float) -> Case:
    """Three regions take about five times the CPU time of one region, so they are drawn mostly for link faults."""
    return replace(case, regions=3, round_trip_ms=rng.randint(20, 150)) if rng.random() < probability else case


def _with_fault(case: Case, rng: random.Random, faults: tuple[str, ...]) -> Case:
    fault = rng.choice(faults)
    if fault in _AMOUNTS:
        low, high = _AMOUNTS[fault]
        case = replace(case, amount=round(low * (high / low) ** rng.random()))
    return replace(case, fault=fault, group="regional", role=rng.choice(("leader", "leader", "follower")))


def _with_stop(case: Case, rng: random.Random, earliest_s: int, latest_s: int) -> Case:
    return replace(case, stop=rng.choice(("SIGKILL", "SIGTERM")), stop_at_s=rng.randint(earliest_s, latest_s))


def _sick(case: Case, rng: random.Random) -> Case:
    case = replace(_with_fault(case, rng, _NODE_FAULTS + _LINK_FAULTS), group=rng.choice(("regional", "global")))
    case = _with_regions(case, rng, 0.5 if case.fault in _LINK_FAULTS else 0.25)
    if case.fault in _LINK_FAULTS:
        distant = ("other_regions", "global_leader", "region_pair") if case.regions > 1 else ()
        case = replace(case, links=rng.choice(("all", "one", *distant)))
    if case.links == "global_leader":
        case = replace(case, group="regional")
    if rng.random() < 1 / 3:
        case = replace(_with_stop(case, rng, 30, 35), down_s=rng.randint(1, 3), end_s=GRACE_S + 30)
    return case


def _election(case: Case, rng: random.Random) -> Case:
    case = _with_regions(case, rng, 0.4)
    group = rng.choice(("regional", "global"))
    case = replace(case, fault="slow_disks", amount=rng.randint(20, 500), group=group, role="leader")
    return replace(case, stop="SIGKILL", stop_at_s=rng.randint(1, 10), down_s=rng.choice((0, 1)), end_s=30)


def _backlog(case: Case, rng: random.Random) -> Case:
    case = _with_stop(_with_fault(case, rng, ("slow_disk",)), rng, 5, 35)
    return replace(case, amount=rng.randint(20, 300), end_s=case.stop_at_s + 15)


def _copies(case: Case, rng: random.Random) -> Case:
    case = _with_regions(case, rng, 1)
    links = rng.choice(("other_regions", "global_leader", "two_nodes"))
    return replace(_with_fault(case, rng, ("cut", *_CUTS)), links=links, end_s=GRACE_S + 10)


def _healthy(case: Case, rng: random.Random) -> Case:
    """The amount is the number of busy processes for each core."""
    case = _with_regions(case, rng, 0.25)
    return replace(case, fault="busy_cpus", amount=rng.randint(2, 6)) if rng.random() < 2 / 3 else case
