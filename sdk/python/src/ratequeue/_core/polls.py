"""A process-wide bound on long polls, each of which occupies a connection.

A waiter with a slot learns of its grant at once. The others are *parked*: they keep their position with periodic short polls,
and are woken when a slot is handed to them. A free slot goes to the queue that has the fewest, and there to the oldest waiter.

A queue also leaves as many slots free as it has, up to a quarter of all. With 100 slots, a backlog of thousands takes 75, and
the first waiters of another resource or priority still find one at once. A queue that has not moved for a while leaves at
least an eighth, so that hundreds of slow queues do not delay a quick one.
"""

from __future__ import annotations

import heapq
import itertools
import math
import os
import threading
from collections.abc import Hashable
from typing import Any, Callable, Optional

from . import descriptors
from .clock import now

PARK_MIN = 1.0
PARK_MAX = 4.0
"""Range of the seconds between the polls of a parked waiter. The maximum is below a long poll's duration."""
PER_QUEUE_MAX = 256
"""Slots of one queue. At a round trip of 80 ms, they deliver 3,200 grants per second."""
STALLED_AFTER = 3.0
"""Seconds since a queue formed or a waiter left it, after which it is stalled."""


class Waiter:
    """An acquire that waits in a queue. The server grants the waiters of one ``queue`` in the order of their arrival."""

    def __init__(self, queue: Hashable = None, slots_max: int = PER_QUEUE_MAX) -> None:
        self.queue = queue
        self.slots_max = slots_max
        """The most slots of a queue that this waiter forms."""
        self.has_slot = False
        self.is_notified = False
        self.polled_at = -math.inf
        """The start of the last poll, its own or a shared one, that found it waiting."""
        self.wake: Optional[Callable[[], object]] = None
        """Set by the runner while the waiter sleeps. May be called from any thread."""

    def notify(self) -> None:
        """Ends the waiter's current or next sleep."""
        self.is_notified = True
        wake = self.wake
        if wake is not None:
            wake()


_Entry = tuple[Any, int, Waiter]


class _Queue:
    def __init__(self, moved_at: float, slots_max: int) -> None:
        self.moved_at = moved_at
        self.slots_max = slots_max
        self.active: set[Waiter] = set()
        self.parked: dict[Waiter, _Entry] = {}
        self.heap: list[_Entry] = []
        """The parked waiters by rank, among stale entries."""


class PollSlots:
    """Assigns long-poll slots. Thread-safe."""

    def __init__(self, capacity: Callable[[], int] = descriptors.long_polls, clock: Callable[[], float] = now) -> None:
        self._clock = clock
        self._capacity = capacity
        self.reset()

    def reset(self) -> None:
        # Reentrant, because the garbage collector may close an abandoned flow while this thread holds the lock.
        self._lock = threading.RLock()
        self._queues: dict[Hashable, _Queue] = {}
        self._wanting: dict[_Queue, None] = {}
        """The queues with parked waiters, in the order in which they take turns."""
        self._order = itertools.count()
        self.active = 0
        self.parked = 0

    def claim(self, waiter: Waiter, rank: Any) -> bool:
        """Returns True if the waiter may long-poll now, and otherwise parks it. A lower ``rank`` comes first in its queue.

        A waiter keeps its slot between polls, unless a parked one has a better claim to it.
        """
        with self._lock:
            queue = self._queues.get(waiter.queue) or _Queue(self._clock(), waiter.slots_max)
            self._remove(waiter)
            queue = self._queues.setdefault(waiter.queue, queue)
            entry = queue.parked[waiter] = (rank, next(self._order), waiter)
            self.parked += 1
            heapq.heappush(queue.heap, entry)
            self._wanting[queue] = None
            promoted = self._assign(queue)
        _wake(promoted)
        return waiter.has_slot

    def leave(self, waiter: Waiter) -> None:
        """Removes a waiter, and hands its slot on."""
        queue = self._queues.get(waiter.queue)
        if queue is None:
            return
        with self._lock:
            if waiter.has_slot or waiter in queue.parked:
                queue.moved_at = self._clock()
            self._remove(waiter)
            promoted = self._assign(queue)
        _wake(promoted)

    def _remove(self, waiter: Waiter) -> None:
        waiter.has_slot = False
        queue = self._queues.get(waiter.queue)
        if queue is None:
            return
        if waiter in queue.active:
            queue.active.remove(waiter)
            self.active -= 1
        elif queue.parked.pop(waiter, None) is not None:
            self.parked -= 1
        # Its heap entry is skipped later, or dropped here once most entries are stale.
        if len(queue.heap) > 2 * len(queue.parked) + 64:
            queue.heap = sorted(queue.parked.values())
        if not queue.parked:
            self._wanting.pop(queue, None)
            if not queue.active:
                self._queues.pop(waiter.queue, None)

    def _assign(self, changed: _Queue) -> list[Waiter]:
        """Hands out free slots. The queue that has just changed may get one that stalled queues must leave."""
        promoted = []
        capacity = self._capacity()
        while self.active < capacity and (
            waiter := self._promote(self._neediest(), capacity) or self._promote(changed, capacity)
        ):
            promoted.append(waiter)
        return promoted

    def _promote(self, queue: Optional[_Queue], capacity: int) -> Optional[Waiter]:
        """Gives a slot to the first parked waiter of a queue, unless the queue may not have another."""
        if queue is None or not queue.parked:
            return None
        count, is_stalled = len(queue.active), self._clock() - queue.moved_at > STALLED_AFTER
        reserve = max(min(count, capacity // 4), capacity // 8 if is_stalled else 0)
        if count >= queue.slots_max or capacity - self.active <= reserve:
            return None
        entry = heapq.heappop(queue.heap)
        while queue.parked.get(entry[2]) is not entry:
            entry = heapq.heappop(queue.heap)
        waiter = entry[2]
        del queue.parked[waiter], self._wanting[queue]
        if queue.parked:
            self._wanting[queue] = None
        queue.active.add(waiter)
        self.active, self.parked = self.active + 1, self.parked - 1
        waiter.has_slot = True
        return waiter

    def _neediest(self) -> Optional[_Queue]:
        """Returns the queue with parked waiters that has the fewest slots."""
        # At most `active` queues have a slot, so one of the first `active + 1` has the minimum.
        candidates = list(itertools.islice(self._wanting, self.active + 1))
        return min(candidates, key=lambda queue: len(queue.active), default=None)


def _wake(waiters: list[Waiter]) -> None:
    for waiter in waiters:
        wake = waiter.wake
        if wake is not None:
            wake()


SLOTS = PollSlots()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SLOTS.reset)
