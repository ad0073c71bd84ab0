"""Timers for the blocking client. They share one thread, which exists only while timers are pending."""

from __future__ import annotations

import heapq
import itertools
import queue
import sys
import threading
import time
from typing import Callable, Optional

from .._core.log import log

IDLE = 5.0
"""Seconds without a pending timer after which the thread exits."""
CANCELLED_MIN = 64
"""The heap is compacted when cancelled timers exceed both this number and half of it."""

Callback = Callable[[], object]


class TimerEntry:
    def __init__(self, due: float, callback: Callback, on_cancel: Callable[[], None]) -> None:
        self.due = due
        self.callback: Optional[Callback] = callback
        self._on_cancel = on_cancel

    def cancel(self) -> None:
        if self.callback is not None:
            self.callback = None
            self._on_cancel()


class Timers:
    """Runs callbacks after a delay. A callback must not block."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._heap: list[tuple[float, int, TimerEntry]] = []
        self._cancelled = 0
        self._order = itertools.count()
        # Callbacks to run at once. None only wakes the thread.
        self._ready: queue.SimpleQueue[Optional[Callback]] = queue.SimpleQueue()
        self._thread: Optional[threading.Thread] = None
        self._closed = False

    def __len__(self) -> int:
        return len(self._heap)

    def call_later(self, seconds: float, callback: Callback) -> TimerEntry:
        entry = TimerEntry(time.monotonic() + seconds, callback, self._count_cancelled)
        with self._lock:
            earliest = not self._heap or entry.due < self._heap[0][0]
            if self._thread is None and not self._closed:
                thread = new_thread(self._run, "ratequeue-timers")
                # Assigned only after start(), which can fail.
                thread.start()
                self._thread = thread
            elif earliest:
                self._ready.put(None)
            heapq.heappush(self._heap, (entry.due, next(self._order), entry))
        return entry

    def call_soon(self, callback: Callback) -> None:
        """Runs a callback in the timer thread, or in a new thread if there is none. Lock-free, for finalizers."""
        if self._thread is None:
            in_thread(callback)
        else:
            self._ready.put(callback)

    def close(self) -> None:
        """Stops the thread and drops the pending timers."""
        with self._lock:
            self._closed = True
            self._heap.clear()
            thread = self._thread
            self._ready.put(None)
        if thread is not None and thread is not threading.current_thread():
            thread.join(timeout=IDLE)

    def _count_cancelled(self) -> None:
        """Compacts the heap when needed. The timers of a lease are due long after it is released."""
        with self._lock:
            self._cancelled += 1
            if self._cancelled > max(CANCELLED_MIN, len(self._heap) // 2):
                self._heap = [timer for timer in self._heap if timer[2].callback is not None]
                heapq.heapify(self._heap)
                self._cancelled = 0

    def _run(self) -> None:
        while True:
            with self._lock:
                wait = self._heap[0][0] - time.monotonic() if self._heap else IDLE
            self._run_due(wait)
            if self._should_exit(wait):
                return

    def _run_due(self, wait: float) -> None:
        """Waits for callbacks and runs them. A separate method, so that no reference to a client outlives them."""
        try:
            ready = self._ready.get(timeout=max(0.0, wait))
        except queue.Empty:
            ready = None
        for callback in [ready, *self._pop_due()]:
            if callback is not None:
                try:
                    callback()
                except Exception:
                    log.exception("a timer callback failed")

    def _should_exit(self, waited: float) -> bool:
        with self._lock:
            idle = waited == IDLE and not self._heap
            if not self._ready.empty() or not (self._closed or idle):
                return False
            self._thread = None
            return True

    def _pop_due(self) -> list[Optional[Callback]]:
        callbacks: list[Optional[Callback]] = []
        with self._lock:
            while self._heap and self._heap[0][0] <= time.monotonic():
                entry = heapq.heappop(self._heap)[2]
                callback, entry.callback = entry.callback, None
                if callback is None:
                    self._cancelled -= 1
                callbacks.append(callback)
        return callbacks


def new_thread(run: Callback, name: str = "ratequeue-beat") -> threading.Thread:
    """Returns a daemon thread that has not been started. Raises RuntimeError once the interpreter is finalizing."""
    # Before Python 3.12, starting a thread at that point waits forever.
    if sys.is_finalizing():
        raise RuntimeError("cannot start a thread at interpreter shutdown")
    return threading.Thread(target=run, name=name, daemon=True)


def in_thread(run: Callback, name: str = "ratequeue-beat") -> threading.Thread:
    """Runs a function in a new daemon thread."""
    thread = new_thread(run, name)
    thread.start()
    return thread
