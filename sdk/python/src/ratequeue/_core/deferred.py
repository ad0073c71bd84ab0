"""The cleanups by key that a client has yet to send.

None may be skipped, because a grant whose response was lost keeps its slot and is billed. Each subject has its own queue and at
most one batch in flight, because its Raft group may be the only one that is stalled. The oldest go first, because the server
evicts a key 60 s after its lease has ended.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Callable, NamedTuple, Optional

from .effects import Flow, Sleep
from .log import log
from .wire import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, AcquireRequest

DEFERRED_MAX = 100_000
FLOWS_MAX = 32
BATCH_FOR = 8.0
"""Seconds for which a batch is retried, before its subject goes to the end of the line."""
PAUSE = 1.0
"""Seconds after a batch that has failed."""
RETRY_FOR = 600.0

CleanUp = Callable[[list[AcquireRequest], float], Flow[list[AcquireRequest]]]
"""Abandons acquires of one subject within some seconds, and returns those that must be retried."""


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
        """The cleanups by subject, including those in flight. No queue is empty."""
        self._served: set[str] = set()
        """The subjects that have a flow."""
        self._count = 0
        self._closed_at = -math.inf

    def add(self, request: AcquireRequest) -> bool:
        """Queues a cleanup. Returns False if the queue is full, or if the caller's key may be in use again by its turn."""
        with self._lock:
            if request.has_given_key or self._count >= DEFERRED_MAX:
                return False
            self._queues.setdefault(request.subject, deque()).append(_Entry(request, self._clock()))
            self._count += 1
            return True

    def close(self) -> None:
        """Limits the queued cleanups to the retry timeout. A closed client can be used again."""
        self._closed_at = self._clock()

    def flows_wanted(self) -> int:
        """Returns the number of further flows that may find a batch to send."""
        with self._lock:
            return max(min(len(self._queues), FLOWS_MAX) - len(self._served), 0)

    def has_pending(self, began_by: float) -> bool:
        """Returns True if a cleanup that began by some time is waiting or in flight."""
        with self._lock:
            return any(entry.since <= began_by for queue in self._queues.values() for entry in queue)

    def give_up(self, reason: str) -> None:
        with self._lock:
            queues, self._queues, self._count = self._queues, {}, 0
        log_lost([entry.request for queue in queues.values() for entry in queue], reason)

    def run(self, clean_up: CleanUp) -> Flow[None]:
        """Sends batches, until the other flows suffice for those that are left."""
        while (subject := self._claim()) is not None:
            try:
                if not (batch := self._first_batch(subject)):
                    continue
                seconds = min(BATCH_FOR, self._retry_timeout) if batch[-1].since <= self._closed_at else BATCH_FOR
                failed = yield from clean_up([entry.request for entry in batch], seconds)
                if self._end_batch(subject, len(batch), {request.key for request in failed}) and failed:
                    yield Sleep(PAUSE)
            finally:
                with self._lock:
                    self._served.discard(subject)

    def _claim(self) -> Optional[str]:
        with self._lock:
            if not self.flows_wanted():
                return None
            subject = next(subject for subject in self._queues if subject not in self._served)
            self._served.add(subject)
            return subject

    def _first_batch(self, subject: str) -> list[_Entry]:
        with self._lock:
            entries = list(islice(self._queues.get(subject, ()), BATCH_ITEMS_MAX))
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.request.item) + 1
            if count and size > BATCH_BYTES_MAX:
                return entries[:count]
        return entries

    def _end_batch(self, subject: str, count: int, failed_keys: set[str]) -> bool:
        """Moves the subject and its failed cleanups to the end. Returns False if it has none left."""
        lost = []
        with self._lock:
            queue, now = self._queues.pop(subject, deque()), self._clock()
            self._count -= len(queue)
            batch = [queue.popleft() for _ in range(min(count, len(queue)))]
            if failed_keys:
                # Only a failure ends the overdue cleanups of a subject.
                queue.extend(entry for entry in batch if entry.request.key in failed_keys)
                lost = [entry.request for entry in queue if now >= self._deadline(entry)]
                queue = deque(entry for entry in queue if now < self._deadline(entry))
            if queue:
                self._queues[subject] = queue
                self._count += len(queue)
        log_lost(lost, "no node has responded in time")
        return bool(queue)

    def _deadline(self, entry: _Entry) -> float:
        after_closing = self._closed_at + self._retry_timeout if entry.since <= self._closed_at else math.inf
        return min(entry.since + RETRY_FOR, after_closing)


def log_lost(requests: Sequence[AcquireRequest], reason: object) -> None:
    if requests:
        message = "%d failed acquires, such as one of %s, were not cleaned up; any lease of theirs will expire: %s"
        log.warning(message, len(requests), requests[0].name, reason)
