"""What the clients of a run do: the resources, how they are used, and how many callers a second there are."""
from __future__ import annotations

import json
import math
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

Range = tuple[int, int]


@dataclass(frozen=True)
class Resource:
    """One resource, and what its callers ask of it."""

    name: str
    placement: str
    limits: dict[str, dict[str, Any]]
    load: Range = (1, 1)
    wait_ms: Range = (500, 8_000)
    ttl_ms: Range = (1_500, 4_000)
    hold_ms: Range = (50, 600)
    has_priorities: bool = False
    # Callers say at the release how much they have used.
    is_corrected: bool = False
    lanes: dict[str, Any] | None = None
    is_fast: bool = False
    # The limits that its provider reports. A resource with any is adaptive.
    provider_limit: Range = (0, 0)
    # Its share of the callers, relative to the other resources with committed grants.
    weight: float = 1.0

    @property
    def is_adaptive(self) -> bool:
        return any(self.provider_limit)

    def spec(self) -> dict[str, Any]:
        return {"placement": self.placement, "limits": self.limits,
                "queue": {"max_waiting": 2_000, "max_wait_ms": 60_000},
                "lease": {"default_ttl_ms": 2_000, "max_ttl_ms": 3_600_000},
                **({"feedback": {"adaptive": True, "headroom_percent": 10, "max_pause_ms": 500}} if self.is_adaptive else {}),
                **({"lanes": self.lanes} if self.lanes else {}), **({"grants": "fast"} if self.is_fast else {})}


@dataclass(frozen=True)
class Workload:
    """Everything that a client has to know."""

    # Callers a second of one client.
    rate: float
    # How often a client looks whether it is late, and whether all this has changed.
    watch_every_s: float
    places: dict[int, str]
    # The nodes of each region.
    regions: dict[str, list[int]]
    resources: list[Resource]
    clients: int

    def near(self, resource: Resource) -> list[int]:
        return self.regions.get(resource.placement) or list(self.places)


# There is always room in it: who wants to see that the cluster works acquires from it.
FRESH = Resource("fresh", "", {"slots": {"kind": "concurrency", "quota": 5_000}})


def write(load: Workload, path: Path) -> None:
    """Whole at any time: clients read it again when it has changed."""
    new = path.with_suffix(".new")
    new.write_text(json.dumps(asdict(load), indent=1))
    new.replace(path)


def read(path: Path) -> Workload:
    read = json.loads(path.read_text())
    ranges = ("load", "wait_ms", "ttl_ms", "hold_ms", "provider_limit")
    resources = [Resource(**(each | {name: tuple(each[name]) for name in ranges})) for each in read["resources"]]
    places = {int(node): place for node, place in read["places"].items()}
    return Workload(read["rate"], read["watch_every_s"], places, read["regions"], resources, read["clients"])


def usual(placement: str, prefix: str = "", rate: float = 120.0) -> list[Resource]:
    """One resource of each kind of limit. Each is asked for more than it admits, so that every limit binds: with fewer
    callers a second than usual the quotas are as much smaller."""
    def share(quota: int) -> int:
        return math.ceil(quota * min(1.0, rate / 120))

    concurrency = {"kind": "concurrency", "quota": share(8)}
    window = {"kind": "rate", "algorithm": "sliding_window", "quota": share(30), "window_ms": 2_000}
    bucket = {"kind": "rate", "algorithm": "token_bucket", "quota": share(20), "window_ms": 1_000, "burst": max(5, share(24)), "cost": "load"}
    return [
        Resource(f"{prefix}slots", placement, {"slots": concurrency}),
        Resource(f"{prefix}weights", placement, {"slots": concurrency | {"quota": max(6, share(20)), "cost": "load"}}, load=(1, 6)),
        Resource(f"{prefix}window", placement, {"rpm": window}, hold_ms=(5, 100)),
        Resource(f"{prefix}bucket", placement, {"tpm": bucket}, load=(1, 5), hold_ms=(5, 100), is_corrected=True),
        Resource(f"{prefix}line", placement, {"slots": concurrency | {"quota": 1}, "rpm": window}, hold_ms=(20, 150),
                 has_priorities=True),
    ]


def fast(placement: str, prefix: str = "") -> list[Resource]:
    """One resource with fast grants for each kind of limit. Their load does not depend on the scenario's rate, because blocks need a
    capacity of at least 32."""
    def resource(name: str, limit: dict[str, Any], **more: Any) -> Resource:
        return Resource(f"{prefix}fast-{name}", placement, {name: limit}, wait_ms=(300, 3_000), ttl_ms=(1_500, 2_000), is_fast=True, **more)

    rate = {"kind": "rate", "cost": "load", "window_ms": 1_500}
    return [
        resource("slots", {"kind": "concurrency", "quota": 32}, hold_ms=(500, 1_000)),
        resource("window", rate | {"algorithm": "sliding_window", "quota": 64}, load=(1, 3), hold_ms=(5, 100)),
        resource("bucket", rate | {"algorithm": "token_bucket", "quota": 64, "burst": 48}, load=(1, 3), hold_ms=(5, 100), is_corrected=True),
    ]
