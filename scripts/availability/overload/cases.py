"""Draws a cluster, its clients and an overload from a seed."""

from __future__ import annotations

import dataclasses
import random
from dataclasses import dataclass
from typing import Any

# The values of each dimension. A repeated value is drawn more often.
CHOICES: dict[str, tuple[Any, ...]] = {
    "event": ("surge", "surge", "surge", "retry_loop", "suspension"),
    "nodes": (1, 3),
    "resource": ("regional", "relayed", "global", "fast"),
    "client": ("blocking", "asyncio", "typescript", "proxy"),
    "call": ("try_acquire", "try_acquire", "try_acquire", "acquire"),
    "outage": ("deny", "allow"),
    "factor": (2, 2, 2, 2, 3, 4, 6, 10),
    # A client batches the calls that start together, so one instance absorbs more than the unbatched capacity.
    "instances": (1, 4, 16, 16),
    "event_s": (3, 6, 10),
}
# The load around the event, as a share of the capacity.
USUAL_LOAD = 0.6
WARM_UP_S = 4.0
# The calls that start in this time after the grace period show whether the cluster has recovered.
MEASURED_S = 8.0

_GRACE_S = 5.0
_DEFAULTS: dict[str, dict[str, Any]] = {
    "surge": {"event_s": 10},
    "suspension": {"factor": 0},
    "retry_loop": {
        "event_s": 10,
        "factor": 0,
        "call": "try_acquire",
        "tasks": 4096,
        "client_tasks": 256,
        "model": "cpu",
    },
}


@dataclass(frozen=True)
class Case:
    """One combination. Times are seconds after the event begins."""

    seed: int
    event: str = "surge"
    # The nodes of each region. A relayed resource needs a second region.
    nodes: int = 1
    resource: str = "regional"
    client: str = "asyncio"
    call: str = "try_acquire"
    outage: str = "deny"
    # The load of a surge, as a multiple of the capacity.
    factor: float = 2
    # The client objects or proxies that share the load. Each has its own connections.
    instances: int = 1
    event_s: float = 10
    # The tasks of a retry loop, and those of them that run in the client. batch_loop.py runs the others.
    tasks: int = 0
    client_tasks: int = 0
    # slowdown.py describes these two. A slowdown of 4 leaves a fifth of a core.
    model: str = "mixed"
    slowdown: int = 4

    @property
    def recovered_s(self) -> float:
        """The time from which calls must succeed again."""
        return self.event_s + _GRACE_S

    @property
    def end_s(self) -> float:
        return self.recovered_s + MEASURED_S

    @property
    def paused_resource(self) -> str:
        """The paused tenant shares the resource of the load, unless that is fast: budgets prevent fast grants."""
        return "billed" if self.resource == "fast" else "main"

    @property
    def brief(self) -> str:
        event = f"surge x{self.factor:g}" if self.event == "surge" else f"{self.event} {self.event_s:g}s"
        clients = f"{self.instances:2} {self.client:10} {self.call:11} {self.outage:5}"
        return f"{self.seed:5} {event:14} nodes={self.nodes} {self.resource:8} {clients}"

    def __str__(self) -> str:
        return " ".join(f"{name}={value}" for name, value in dataclasses.asdict(self).items() if value)


def draw(seed: int, **pinned: Any) -> Case:
    """Returns the case of a seed. Pinning one dimension does not change the draw of another."""
    drawn = {name: random.Random(f"overload {name} {seed}").choice(values) for name, values in CHOICES.items()}
    return Case(seed, **drawn | _DEFAULTS[pinned.get("event", drawn["event"])] | pinned)
