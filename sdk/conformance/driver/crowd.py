"""Many acquires that one client starts at the same time."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Any

from .client import Client, Lease
from .worker import Failure, Pending, as_done


def distinct(count: int) -> list[str]:
    """Returns different resource names. No client batches the acquires of different resources."""
    return [f"r{n}" for n in range(count)]


def outcome_of(acquire: Pending[Lease]) -> str:
    """Waits for an acquire, and releases its lease. Returns `held`, `degraded` or the kind of its error."""
    try:
        with acquire.result() as lease:
            return "degraded" if lease["degraded"] else "held"
    except Failure as failure:
        return failure.kind


def timed_outcome(client: Client, resource: str, **options: Any) -> tuple[str, float]:
    """Makes one acquire, and returns its outcome and its duration in seconds."""
    began = time.monotonic()
    return outcome_of(client.start_acquire(resource, **options)), time.monotonic() - began


def leave_all(leases: Sequence[Lease]) -> None:
    """Ends the blocks of one worker's leases at the same time."""
    with leases[0].worker.simultaneously():
        leaving = [lease.start_leave() for lease in leases]
    for each in leaving:
        each.result()


class Crowd:
    def __init__(self, client: Client, resources: Iterable[str], **options: Any) -> None:
        self._worker = client.worker
        with self._worker.simultaneously():
            self.acquires = [client.start_acquire(resource, **options) for resource in resources]

    def outcomes(self) -> set[str]:
        """Releases each lease at its grant, and returns the distinct outcomes."""
        return set(map(outcome_of, as_done(self.acquires)))

    def cancel(self) -> None:
        with self._worker.simultaneously():
            for acquire in self.acquires:
                self._worker.start("cancel", lambda *_: None, on=acquire.id)
