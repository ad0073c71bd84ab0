"""Cleanups by key that wait for an overloaded or unavailable node (see :mod:`.overload`).

Such a cleanup repeats an acquire, and releases its lease. It costs the node as much as a call, and a surge leaves thousands of
them. None may be skipped, because a grant whose response was lost keeps its slot and is billed. So they are sent in small
batches, which leave most of an overloaded node's time to other requests. Each subject has its own batches and its own flow,
because its Raft group may be the only one that is stalled.

The oldest go first, because the server evicts a key 60 s after its lease has ended. A later cleanup is harmless: it creates a
lease and releases it as unused.
"""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Iterable, Iterator, MutableSequence, Sequence
from itertools import chain, islice
from typing import Callable, NamedTuple

from .effects import Flow, Sleep
from .log import log
from .wire import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, AcquireRequest

DEFERRED_MAX = 100_000
BATCH_MAX = 32
"""The size of a paced batch. Subjects that are served at the same time share it."""
FLOWS_MAX, FLOWS_MAX_HURRIED = 8, 64
SUBJECT_FLOWS_HURRIED = 4
"""A cleanup may create a lease. With more batches in flight, none might reach its releases before the process exits."""
BATCH_FOR = 8.0
"""Seconds for which a batch is retried, before the next has its turn."""
PAUSE_FACTOR = 3
"""The pause after a batch to an overloaded node, as a multiple of the time that the batch took."""
PAUSE_MAX = 1.0
PAUSE_STEP = 0.1
"""Seconds after which a pause notices a hurry."""
RETRY_FOR = 600.0

CleanUp = Callable[[list[AcquireRequest], float], Flow[list[AcquireRequest]]]
"""Abandons acquires of one subject within some seconds, and returns those for which no node responded."""


class _Entry(NamedTuple):
    request: AcquireRequest
    since: float


class DeferredCleanups:
    """The deferred cleanups of one client. Thread-safe."""

    def __init__(self, clock: Callable[[], float], retry_timeout: float) -> None:
        self._clock = clock
        self._retry_timeout = retry_timeout
        self._lock = threading.RLock()
        self._queues: dict[str, deque[_Entry]] = {}
        """The waiting cleanups by subject, in the order of the turns. No queue is empty."""
        self._working: dict[str, None] = {}
        """The subjects with a backlog whose last batch succeeded, in the order of their turns."""
        self._waiting = 0
        self._turns: dict[object, tuple[str, list[_Entry]]] = {}
        """The subject and the batch of each flow. The batch is empty during a pause."""
        self._hurry_until = self._closed_at = self._closing_until = float("-inf")

    def add(self, request: AcquireRequest, since: float) -> bool:
        """Queues a cleanup. Returns False if the queue is full, or if the caller's key may be in use again by its turn."""
        with self._lock:
            if request.has_given_key or self._waiting >= DEFERRED_MAX:
                return False
            self._put(request.subject, [_Entry(request, since)])
            return True

    def hurry(self, seconds: float) -> None:
        """Lifts the pacing for some time. The caller must start the flows that are then wanted."""
        self._hurry_until = self._clock() + seconds

    def close(self, seconds: float) -> None:
        """Hurries, and limits the cleanups that begin by then to the retry timeout. A closed client can be used again."""
        self.hurry(seconds)
        self._closed_at, self._closing_until = self._clock(), self._hurry_until

    def flows_wanted(self) -> int:
        """Returns the number of further flows that may find a batch to send."""
        with self._lock:
            count = self._count_due()
            if not self._is_hurried():
                return count
            return min(count * SUBJECT_FLOWS_HURRIED, FLOWS_MAX_HURRIED - len(self._turns))

    def has_pending(self, began_by: float) -> bool:
        """Returns True if a cleanup that began by some time is waiting or in flight."""
        with self._lock:
            return any(entry.since <= began_by for part in self._parts() for entry in part)

    def _parts(self) -> list[MutableSequence[_Entry]]:
        return [*(batch for _, batch in self._turns.values()), *self._queues.values()]

    def give_up(self, reason: str) -> None:
        with self._lock:
            parts = self._parts()
            lost = [entry.request for part in parts for entry in part]
            for part in parts:
                part.clear()
            self._queues, self._working, self._waiting = {}, {}, 0
        log_lost(lost, reason)

    def run(self, clean_up: CleanUp, is_overloaded: Callable[[AcquireRequest], bool]) -> Flow[None]:
        """Sends batches, until the other flows suffice for those that are left."""
        flow = object()
        try:
            while batch := self._begin_turn(flow):
                began, requests = self._clock(), [entry.request for entry in batch]
                is_closed = batch[-1].since < self._closing_until
                failed = yield from clean_up(requests, min(BATCH_FOR, self._retry_timeout) if is_closed else BATCH_FOR)
                self._end_batch(flow, {request.key for request in failed})
                if failed and requests[0].subject in self._queues:
                    yield from self._pause(PAUSE_MAX)
                elif self._queues and not self._is_hurried() and is_overloaded(requests[0]):
                    yield from self._pause(min(PAUSE_FACTOR * (self._clock() - began), PAUSE_MAX))
        finally:
            # The next flow continues with an interrupted batch.
            with self._lock:
                self._put(*self._turns.pop(flow, ("", [])))

    def _is_hurried(self) -> bool:
        return self._clock() < self._hurry_until

    def _pause(self, seconds: float) -> Flow[None]:
        until = self._clock() + seconds
        while (left := until - self._clock()) > 0:
            yield Sleep(min(left, PAUSE_STEP))
            if self._is_hurried():
                return

    def _put(self, subject: str, entries: list[_Entry]) -> None:
        if entries:
            self._queues.setdefault(subject, deque()).extend(entries)
            self._waiting += len(entries)

    def _due(self, subjects: Iterable[str]) -> Iterator[str]:
        """Returns those of the subjects whose turn may begin. Only in a hurry do several flows serve one subject."""
        per_subject = SUBJECT_FLOWS_HURRIED if self._is_hurried() else 1
        flows = Counter(subject for subject, _ in self._turns.values())
        return (subject for subject in subjects if subject in self._queues and flows[subject] < per_subject)

    def _count_due(self) -> int:
        flows_max = FLOWS_MAX_HURRIED if self._is_hurried() else FLOWS_MAX
        return len(list(islice(self._due(self._queues), max(flows_max - len(self._turns), 0))))

    def _next_subject(self) -> str | None:
        """Prefers a working subject, because any other may be stalled. But one flow always serves those others."""
        working, others = self._due(self._working), self._due(it for it in self._queues if it not in self._working)
        are_others_served = any(subject not in self._working for subject, _ in self._turns.values())
        return next(chain(working, others) if are_others_served else chain(others, working), None)

    def _begin_turn(self, flow: object) -> list[_Entry]:
        """Returns the batch to send. If it is empty, the flow must end."""
        with self._lock:
            self._turns.pop(flow, None)
            if not (due := self._count_due()) or (subject := self._next_subject()) is None:
                return []
            count = BATCH_ITEMS_MAX if self._is_hurried() else BATCH_MAX // (len(self._turns) + due)
            queue, size = self._queues[subject], 0
            batch: list[_Entry] = []
            while queue and len(batch) < count:
                size += len(queue[0].request.item) + 1
                if batch and size > BATCH_BYTES_MAX:
                    break
                batch.append(queue.popleft())
            if not queue:
                del self._queues[subject]
            self._waiting -= len(batch)
            self._turns[flow] = subject, batch
            return list(batch)

    def _end_batch(self, flow: object, failed_keys: set[str]) -> None:
        """Moves the subject to the end, and so its failed cleanups. Only a failure ends the overdue cleanups of a subject."""
        with self._lock:
            subject, batch = self._turns[flow]
            self._turns[flow] = subject, []
            self._working.pop(subject, None)
            if not failed_keys:
                if subject in self._queues:
                    self._queues[subject], self._working[subject] = self._queues.pop(subject), None
                return
            waiting, now = self._queues.pop(subject, deque()), self._clock()
            self._waiting -= len(waiting)
            entries = [*waiting, *(entry for entry in batch if entry.request.key in failed_keys)]
            self._put(subject, [entry for entry in entries if now < self._deadline(entry)])
            lost = [entry.request for entry in entries if now >= self._deadline(entry)]
        log_lost(lost, "no node has responded in time")

    def _deadline(self, entry: _Entry) -> float:
        if entry.since < self._closing_until:
            return min(entry.since + RETRY_FOR, max(entry.since, self._closed_at) + self._retry_timeout)
        return entry.since + RETRY_FOR


def log_lost(requests: Sequence[AcquireRequest], reason: object) -> None:
    if requests:
        message = "%d failed acquires, such as one of %s, were not cleaned up; any lease of theirs will expire: %s"
        log.warning(message, len(requests), requests[0].name, reason)
