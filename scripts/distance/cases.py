"""Draws a network and a workload from a seed."""

from __future__ import annotations

import dataclasses
import itertools
import random
from dataclasses import dataclass
from typing import Any

REGIONS = (1, 2, 3)
LINKS = tuple(itertools.combinations(REGIONS, 2))
BATCH_ITEMS = 3
LANES = ("a", "b", "c")
# Workers that hold a slot keep it for this long.
HOLD_S = 0.2

_PERIODS = {60_000: "minute", 3_600_000: "hour", 86_400_000: "day"}
_WINDOWS_MS = (1_000, 1_000, 1_000, 2_000, 10_000, *_PERIODS)


@dataclass(frozen=True)
class Case:
    """One combination. Regions are numbered from 1."""

    seed: int
    # The round trip of each of `LINKS`.
    round_trips_ms: tuple[int, ...]
    # "regional", "relayed" or "global".
    path: str
    # The region of a resource that is not global.
    home: int
    # The regions that have workers.
    sources: tuple[int, ...]
    grants: str
    # An algorithm of rate limits, or "slots".
    algorithm: str
    window_ms: int
    # Grants a second, or slots.
    size: int
    # "single", "batch" or "pool".
    request: str
    # "none", "lanes" or "budget".
    sharing: str
    cut: tuple[int, ...]

    def round_trip_ms(self, one: int, other: int) -> int:
        return 0 if one == other else self.round_trips_ms[LINKS.index((min(one, other), max(one, other)))]

    @property
    def longest_ms(self) -> int:
        return max(self.round_trips_ms)

    @property
    def ttl_ms(self) -> int:
        """A short TTL, which still outlasts the four round trips of a grant from the queue."""
        return 1_000 + 4 * self.longest_ms

    @property
    def saturated_s(self) -> float:
        """The length of the saturated phase. It ends in the middle of a window, where no grants are due."""
        return 20 + min(self.window_ms, 10_000) / 2_000

    @property
    def members(self) -> int:
        return 2 if self.request == "pool" else 1

    def limit(self, scale: int = 1) -> dict[str, Any]:
        """Returns the limit of each member. A window that outlasts the run allows ten seconds' worth of grants."""
        size = self.size * scale
        if self.algorithm == "slots":
            return {"kind": "concurrency", "quota": size}
        limit: dict[str, Any] = {"kind": "rate", "cost": "one", "algorithm": self.algorithm}
        if self.algorithm == "token_bucket":
            return limit | {"quota": size * self.window_ms // 1_000, "window_ms": self.window_ms, "burst": size}
        limit["quota"] = size * min(self.window_ms, 10_000) // 1_000
        if self.algorithm == "fixed_window":
            return limit | {"period": _PERIODS[self.window_ms]}
        return limit | {"window_ms": self.window_ms}

    def __str__(self) -> str:
        return " ".join(f"{name}={value}".replace(" ", "") for name, value in dataclasses.asdict(self).items())


def draw(seed: int) -> Case:
    """Returns the case of a seed. Half of the cases are global, because they have the most paths."""
    rng = random.Random(f"distance {seed}")
    longest = round(20 * 25 ** rng.random())
    # A detour through the third region is never shorter than the direct link.
    round_trips = [longest, *(max(20, round(longest * rng.uniform(0.5, 1))) for _ in LINKS[1:])]
    rng.shuffle(round_trips)

    path = rng.choice(("regional", "relayed", "global", "global"))
    home, away, _ = rng.sample(REGIONS, 3)
    sources = (home,) if path == "regional" else rng.choice(((away,), REGIONS))
    algorithm = rng.choice(("sliding_window", "sliding_window", "token_bucket", "fixed_window", "slots"))
    return Case(
        seed=seed,
        round_trips_ms=tuple(round_trips),
        path=path,
        home=home,
        sources=sources,
        grants=rng.choice(("committed", "fast")),
        algorithm=algorithm,
        window_ms=rng.choice(tuple(_PERIODS) if algorithm == "fixed_window" else _WINDOWS_MS),
        size=rng.randint(3, 10),
        request=rng.choice(("single", "single", "batch", "pool")),
        sharing=rng.choice(("none", "none", "lanes", "budget")),
        cut=rng.choice(LINKS),
    )
