"""A client's knowledge of pools whose members have several placements. :mod:`.split` acquires from them.

The members with one placement form a *part* of the pool. ``sdk/conformance/pools.json`` has the cases.
"""

from __future__ import annotations

import math
import random
import threading
from collections.abc import Sequence
from typing import NamedTuple, Optional

from ..errors import ConfigurationError, RateQueueError
from .lru import LruMap
from .wire import AcquireRequest

ENTRIES_MAX = 4096
PROBE_INTERVAL = 2.0
"""Seconds between the probes of a placement that is down, and the timeout of each."""
ENDLESS_PAUSE = 60.0
"""The retry time that the server reports for a pause without an end."""
SLOWER_FACTOR, SLOWER_BY = 2, 5.0
JITTER = 1.0
"""The largest random addition to an expected wait, so that processes which see the same times do not all choose alike."""
IMBALANCE_MAX = 2
UNKNOWN = ""
"""The placement of the members that no mismatch has named."""


class Part(NamedTuple):
    placement: str
    resources: tuple[str, ...]


class Queue:
    """The client's view of the server's queue for one part, priority and lane."""

    def __init__(self) -> None:
        self.waiters: set[object] = set()
        self.free_at = -math.inf
        """The expected time of a new waiter's grant."""
        self.rejected_at = -math.inf

    def expected_wait(self, now: float) -> float:
        return max(0.0, self.free_at - now)

    def record_rejection(self, code: Optional[str], retry_after: float, now: float) -> None:
        is_endless = code == "paused" and retry_after == ENDLESS_PAUSE
        self.free_at, self.rejected_at = math.inf if is_endless else now + retry_after, now

    def record_waiter(self, retry_after: float, now: float) -> None:
        self.free_at = max(self.free_at, now + retry_after)

    def record_grant(self, now: float) -> None:
        if self.free_at == math.inf or not self.waiters:
            self.free_at = now


def _is_much_slower(wait: float, other: float) -> bool:
    return wait > SLOWER_FACTOR * other + SLOWER_BY


def choose(queues: Sequence[Queue], now: float) -> int:
    """Returns the index of the queue to wait in: of those that are not much slower than the fastest, the least used."""
    waits = [queue.expected_wait(now) for queue in queues]
    return min(
        (index for index, wait in enumerate(waits) if not _is_much_slower(wait, min(waits))),
        key=lambda index: (len(queues[index].waiters), waits[index] + random.uniform(0, JITTER), random.random()),
    )


def is_better(other: Queue, own: Queue, position: int, retry_after: float, now: float) -> bool:
    """Returns True if a waiter should give up its position for the end of another queue."""
    wait, other_wait = math.inf if own.free_at == math.inf else retry_after, other.expected_wait(now)
    # A concurrency limit always reports the same retry time, so only the numbers of waiters show that it is slow.
    is_shorter = min(position, len(own.waiters)) > len(other.waiters) + IMBALANCE_MAX
    return _is_much_slower(wait, other_wait) or (is_shorter and other_wait <= wait < math.inf)


class Placements:
    """The placements of pool members, and the state of each placement. Thread-safe.

    No entry expires, because a mismatch costs a round trip to the global leader.
    """

    def __init__(self) -> None:
        self._placements: LruMap[str] = LruMap(ENTRIES_MAX)
        self._probe_at: LruMap[float] = LruMap(ENTRIES_MAX)
        """The placements that are down."""
        self._queues: LruMap[Queue] = LruMap(ENTRIES_MAX)
        self._lock = threading.Lock()

    def after_fork(self) -> None:
        self._lock = threading.Lock()
        self._queues.clear()

    def split(self, resources: Sequence[str]) -> list[Part]:
        """Returns the parts of a pool in order. Unknown members come first, so that a misspelled name fails every call."""
        members: dict[str, list[str]] = {UNKNOWN: []}
        for name in resources:
            members.setdefault(self._placements.get(name, UNKNOWN), []).append(name)
        return [Part(placement, tuple(names)) for placement, names in members.items() if names]

    def first_members(self, resources: Sequence[str]) -> Sequence[str]:
        """Returns the members that a call asks for first."""
        return self.split(resources)[0].resources if self._knows(resources) else resources

    def of(self, resources: Sequence[str]) -> set[str]:
        """Returns the known placements of these members."""
        return {self._placements.get(name, UNKNOWN) for name in resources} - {UNKNOWN}

    def _knows(self, resources: Sequence[str]) -> bool:
        return all(name in self._placements for name in resources)

    def splits(self, request: AcquireRequest) -> bool:
        """Returns True if a call starts with the parts. A pool with an unknown member is sent whole."""
        pool = request.whole_pool
        return len(pool) > 1 and not request.has_given_key and self._knows(request.resources) and len(self.of(pool)) > 1

    def learn(self, request: AcquireRequest, error: RateQueueError) -> bool:
        """Records the placements that a mismatch names. Returns False if the error must reach the caller."""
        if not (isinstance(error, ConfigurationError) and error.placements) or request.has_given_key:
            return False
        for name, placement in error.placements.items():
            self.record([name], placement)
        return True

    def record(self, resources: Sequence[str], placement: str) -> None:
        with self._lock:
            for name in resources:
                self._placements.store(name, placement)

    def queue(self, part: Part, request: AcquireRequest) -> Queue:
        key = f"{' '.join(part.resources)} {request.fields['priority']} {request.lane}"
        with self._lock:
            queue = self._queues.get(key) or Queue()
            self._queues.store(key, queue)
        return queue

    def is_up(self, placement: str) -> bool:
        return placement not in self._probe_at

    def mark_up(self, placement: str) -> None:
        with self._lock:
            self._probe_at.pop(placement, None)

    def mark_down(self, placement: str, now: float) -> bool:
        """Returns True if the placement was up."""
        with self._lock:
            if was_up := self.is_up(placement):
                self._probe_at.store(placement, now)
            return was_up

    def claim_probe(self, placement: str, now: float) -> bool:
        """Returns True to one caller when the probe of a placement is due."""
        with self._lock:
            if is_due := now >= self._probe_at.get(placement, math.inf):
                self._probe_at.store(placement, now + PROBE_INTERVAL)
            return is_due
