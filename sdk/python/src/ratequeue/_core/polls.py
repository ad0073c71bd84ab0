"""A process-wide bound on long polls, each of which occupies a connection.

The waiters nearest to the head of their queue get the slots, and so learn of their grant at once. The others are *parked*:
they keep their position with periodic short polls, and are woken when a slot is handed to them.
"""

from __future__ import annotations

import heapq
import itertools
import os
import threading
from typing import Callable, Optional

from . import descriptors


class Waiter:
    """An acquire that waits in a queue."""

    def __init__(self) -> None:
        self.has_slot = False
        self.wake: Optional[Callable[[], object]] = None
        """Set by the runner while the waiter sleeps. May be called from any thread."""


_Entry = tuple[int, int, Waiter]


class PollSlots:
    """Assigns long-poll slots by queue position. Thread-safe."""

    def __init__(self, capacity: Callable[[], int] = descriptors.long_polls) -> None:
        self._capacity = capacity
        self.reset()

    def reset(self) -> None:
        # Reentrant, because the garbage collector may close an abandoned flow while this thread holds the lock.
        self._lock = threading.RLock()
        self._active: set[Waiter] = set()
        self._parked: dict[Waiter, _Entry] = {}
        self._heap: list[_Entry] = []
        self._order = itertools.count()

    @property
    def parked(self) -> int:
        return len(self._parked)

    def claim(self, waiter: Waiter, position: int) -> bool:
        """Returns True if the waiter may long-poll now, and otherwise parks it.

        A waiter keeps its slot between polls, unless a parked one is nearer to the head of its queue.
        """
        with self._lock:
            self._remove(waiter)
            entry = self._parked[waiter] = (position, next(self._order), waiter)
            heapq.heappush(self._heap, entry)
            promoted = self._promote()
        _wake(promoted)
        return waiter.has_slot

    def leave(self, waiter: Waiter) -> None:
        """Removes a waiter, and hands its slot on."""
        if not waiter.has_slot and waiter not in self._parked:
            return
        with self._lock:
            self._remove(waiter)
            promoted = self._promote()
        _wake(promoted)

    def _remove(self, waiter: Waiter) -> None:
        waiter.has_slot = False
        self._active.discard(waiter)
        # Its heap entry is skipped later, or dropped here once most entries are stale.
        self._parked.pop(waiter, None)
        if len(self._heap) > 2 * len(self._parked) + 64:
            self._heap = sorted(self._parked.values())

    def _promote(self) -> list[Waiter]:
        promoted = []
        capacity = self._capacity()
        while self._heap and len(self._active) < capacity:
            entry = heapq.heappop(self._heap)
            waiter = entry[2]
            if self._parked.get(waiter) is entry:
                del self._parked[waiter]
                self._active.add(waiter)
                waiter.has_slot = True
                promoted.append(waiter)
        return promoted


def _wake(waiters: list[Waiter]) -> None:
    for waiter in waiters:
        wake = waiter.wake
        if wake is not None:
            wake()


SLOTS = PollSlots()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SLOTS.reset)
