"""The record of a run, which is kept as result.json. Times are seconds after the event begins."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from .protocol import Call, Outcome, Result


class Ended(NamedTuple):
    """A call and its result."""

    stream: str
    resource: str
    # The planned start. The call was `sent` later if its worker lagged.
    at: float
    outcome: Outcome
    sent: float
    received: float
    ended: float = 0
    token: int | None = None
    error: str = ""
    wait_s: int = 0
    is_certain: bool = True

    @classmethod
    def of(cls, call: Call, result: Result) -> Ended:
        return cls(
            stream=call["stream"],
            resource=call["resource"],
            at=call["at"],
            outcome=result["outcome"],
            sent=result["sent"],
            received=result["received"],
            ended=result.get("ended", result["received"]),
            token=result.get("token"),
            error=result.get("error", ""),
            wait_s=call["wait_s"],
            is_certain=result.get("is_certain", True),
        )

    @property
    def is_granted(self) -> bool:
        """True if a node granted the lease, even if it was lost later."""
        return self.outcome in ("granted", "lost")


class Probe(NamedTuple):
    """A health check. The status is 0 if it timed out."""

    at: float
    status: int


class Period(NamedTuple):
    since: float
    until: float


class Snapshot(NamedTuple):
    """The state that an overload must not change."""

    # The ids of the bystanders' held leases, and of their waiters in queue order.
    held: list[str]
    waiting: list[str]
    terms: dict[str, int]


@dataclass
class Record:
    # In calls a second.
    capacity: float
    calls: list[Ended]
    before: Snapshot
    after: Snapshot
    probes: list[Probe] = field(default_factory=list)
    # The share of the event for which the busiest request thread worked.
    busy: float = 0
    # The outcomes of the retry loop's tasks that run in no client.
    batched: dict[str, int] = field(default_factory=dict)
    # The grants that each ample resource has counted at the end.
    counted: dict[str, int] = field(default_factory=dict)
    # The leases that the nodes have granted on the ample resources, including those that no client received.
    granted: int = 0
    # The periods in which the resources' group could not commit, or no node of the clients responded.
    outages: list[Period] = field(default_factory=list)
    # The leases that each resource still has after the clients have finished.
    leaked: dict[str, int] = field(default_factory=dict)
    # The sums over all nodes of the metrics in shedding.py, at the end.
    metrics: dict[str, int] = field(default_factory=dict)
    # Violations that were found at the nodes.
    violations: list[str] = field(default_factory=list)
