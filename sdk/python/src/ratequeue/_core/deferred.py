"""Cleanups by key that wait for an overloaded or unavailable node (see :mod:`.overload`).

Such a cleanup repeats an acquire, and releases its lease. It costs the node as much as a call, and a surge leaves thousands of
them. None may be skipped, because a grant whose response was lost keeps its slot and is billed. So one flow sends them in small
batches, and leaves most of an overloaded node's time to other requests.

The oldest go first, because the server evicts a key 60 s after its lease has ended. A later cleanup is harmless: it creates a
lease and releases it as unused.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import Callable, NamedTuple

from .effects import Flow, Sleep
from .log import log
from .wire import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, AcquireRequest

DEFERRED_MAX = 100_000
BATCH_MAX = 32
PAUSE_FACTOR = 3
"""The pause after a batch to an overloaded node, as a multiple of the time that the batch took."""
PAUSE_MAX = 1.0
RETRY_FOR = 600.0

CleanUp = Callable[[list[AcquireRequest]], Flow[list[AcquireRequest]]]
"""Abandons acquires, and returns those for which no node responded."""


class _Entry(NamedTuple):
    request: AcquireRequest
    until: float


class DeferredCleanups:
    """The deferred cleanups of one client. Thread-safe."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._lock = threading.RLock()
        self._queue: deque[_Entry] = deque()
        self._batch: list[_Entry] = []
        self._hurry_until = float("-inf")
        self.is_running = False

    def add(self, request: AcquireRequest) -> bool:
        """Queues a cleanup. Returns False if the queue is full, or if the caller's key may be in use again by its turn."""
        with self._lock:
            if request.has_given_key or len(self._queue) >= DEFERRED_MAX:
                return False
            self._queue.append(_Entry(request, self._clock() + RETRY_FOR))
            return True

    def hurry(self, seconds: float) -> None:
        """Lifts the pacing for some time, because the client is ending."""
        self._hurry_until = self._clock() + seconds

    def give_up(self, reason: str) -> None:
        with self._lock:
            entries, self._batch = [*self._batch, *self._queue], []
            self._queue.clear()
        _log_lost(entries, reason)

    def run(self, clean_up: CleanUp, is_overloaded: Callable[[AcquireRequest], bool]) -> Flow[None]:
        """Sends the cleanups until none is left, unless another flow does."""
        with self._lock:
            if self.is_running:
                return
            self.is_running = True
        try:
            while batch := self._next_batch():
                began = self._clock()
                failed = {request.key for request in (yield from clean_up([entry.request for entry in batch]))}
                self._end_batch(failed)
                now = self._clock()
                if failed:
                    yield Sleep(PAUSE_MAX)
                elif self._queue and now >= self._hurry_until and is_overloaded(batch[0].request):
                    yield Sleep(min(PAUSE_FACTOR * (now - began), PAUSE_MAX))
        except BaseException:
            # The next flow continues with the interrupted batch.
            self.is_running = False
            raise

    def _next_batch(self) -> list[_Entry]:
        """Returns the batch to send. If it is empty, the flow must end."""
        with self._lock:
            size = sum(len(entry.request.item) + 1 for entry in self._batch)
            count = BATCH_ITEMS_MAX if self._clock() < self._hurry_until else BATCH_MAX
            while self._queue and len(self._batch) < count:
                size += len(self._queue[0].request.item) + 1
                if self._batch and size > BATCH_BYTES_MAX:
                    break
                self._batch.append(self._queue.popleft())
            self.is_running = bool(self._batch)
            return self._batch

    def _end_batch(self, failed_keys: set[str]) -> None:
        """Moves the failed cleanups to the end, so that those of a lost region block no others."""
        with self._lock:
            failed, self._batch = [entry for entry in self._batch if entry.request.key in failed_keys], []
            now = self._clock()
            self._queue.extend(entry for entry in failed if now < entry.until)
        _log_lost([entry for entry in failed if now >= entry.until], f"no node has responded for {RETRY_FOR:g} s")


def _log_lost(entries: list[_Entry], reason: str) -> None:
    if entries:
        message = "%d failed acquires, such as one of %s, were not cleaned up; any lease of theirs will expire: %s"
        log.warning(message, len(entries), entries[0].request.name, reason)
