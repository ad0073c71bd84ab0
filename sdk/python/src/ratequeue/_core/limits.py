"""A cache of resource definitions, for the local fallback and for matching rate-limit headers to limits."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any, Callable, Optional

from .lru import LruMap

RESOURCES_MAX = 1024
FRESH_FOR = 60.0
"""Seconds before a resource is read again, also after the server denied access to it."""
RETRY_AFTER = 5.0
"""Seconds before a read that failed for another reason is retried."""
FIRST_READ_MAX = 3.0
"""The longest wait for another request's read, in seconds."""

View = Mapping[str, Any]


class LimitsCache:
    """The last known definition of each resource. Thread-safe."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._entries: LruMap[tuple[float, Optional[View]]] = LruMap(RESOURCES_MAX)
        self._first_reads: LruMap[tuple[float, float]] = LruMap(RESOURCES_MAX)
        """For each unknown resource, until when requests wait for its read, and when one may read it again."""
        self._lock = threading.Lock()

    def after_fork(self) -> None:
        self._first_reads, self._lock = LruMap(RESOURCES_MAX), threading.Lock()

    def __contains__(self, resource: str) -> bool:
        """Returns True if the resource was read before, successfully or not."""
        with self._lock:
            return resource in self._entries

    def get(self, resource: str) -> Optional[View]:
        with self._lock:
            return self._entries.get(resource, (0.0, None))[1]

    def store(self, view: View) -> None:
        """Caches a response if it is a resource, and ignores it otherwise."""
        if isinstance(view.get("name"), str) and isinstance(view.get("limits"), dict):
            with self._lock:
                self._entries.store(view["name"], (self._clock() + FRESH_FOR, view))

    def expire_in(self, resource: str, seconds: float) -> None:
        """Sets when the resource is read again, and keeps its last known definition."""
        with self._lock:
            self._entries.store(resource, (self._clock() + seconds, self._entries.get(resource, (0.0, None))[1]))

    def forget(self, resource: str) -> None:
        with self._lock:
            self._entries.pop(resource, None)

    def invalidate(self, resource: str) -> None:
        """Schedules an early refresh. The delay keeps a server that rejects every report from being read every time."""
        with self._lock:
            if resource in self._entries:
                expires, view = self._entries[resource]
                self._entries[resource] = (min(expires, self._clock() + RETRY_AFTER), view)

    def claim_refresh(self, resource: str) -> bool:
        """Returns True to exactly one caller when the resource is unknown or stale."""
        with self._lock:
            expires, view = self._entries.get(resource, (float("-inf"), None))
            if self._clock() < expires:
                return False
            self._entries.store(resource, (self._clock() + RETRY_AFTER, view))
            return True

    def claim_first_read(self, resource: str) -> bool:
        """Returns True to one caller if the resource was not read before. After a failure, it waits for its pause."""
        with self._lock:
            now = self._clock()
            if resource in self._entries or now < self._first_reads.get(resource, (now, now))[1]:
                return False
            self._first_reads.store(resource, (now + FIRST_READ_MAX, now + FRESH_FOR))
            return True

    def end_first_read(self, resource: str, pause: float) -> None:
        with self._lock:
            self._first_reads.store(resource, (self._clock(), self._clock() + pause))

    def is_in_first_read(self, resource: str) -> bool:
        with self._lock:
            return self._clock() < self._first_reads.get(resource, (float("-inf"), 0.0))[0]
