"""A pool of idle connections, by node."""

from __future__ import annotations

from collections import defaultdict, deque
from typing import Callable, Generic, TypeVar

C = TypeVar("C")
IDLE_FOR = 60.0
"""Seconds for which an idle connection is kept. The server closes it after 75."""


class ConnectionPool(Generic[C]):
    """Creates connections on demand and keeps at most ``idle_max`` idle ones per node. Not thread-safe."""

    def __init__(self, make: Callable[[str], C], clock: Callable[[], float], idle_max: int) -> None:
        self._make = make
        self._clock = clock
        self._idle_max = idle_max
        self._idle: dict[str, deque[tuple[C, float]]] = defaultdict(deque)
        self._stale: list[C] = []
        self._closed = False

    def take(self, url: str) -> C:
        """Returns the most recently used connection to a node, or a new one."""
        idle = self._idle.get(url)
        if idle and idle[-1][1] < self._clock() - IDLE_FOR:
            # A process that was frozen has not seen these connections end.
            self._stale = self.discard(url)
            return self._make(url)
        return idle.pop()[0] if idle else self._make(url)

    def discard(self, url: str) -> list[C]:
        """Removes the idle connections to a node, and returns the connections that the caller must close."""
        stale, self._stale = self._stale, []
        return stale + [connection for connection, _ in self._idle.pop(url, ())]

    def put(self, url: str, connection: C) -> list[C]:
        """Stores a connection after a complete response, and returns the connections that the caller must close."""
        if self._closed:
            return [connection]

        now = self._clock()
        self._idle[url].append((connection, now))
        evicted, self._stale = self._stale, []
        for idle in self._idle.values():
            while idle and (len(idle) > self._idle_max or idle[0][1] < now - IDLE_FOR):
                evicted.append(idle.popleft()[0])
        return evicted

    def clear(self) -> list[C]:
        """Stops pooling, and returns the idle connections, which the caller must close."""
        self._closed = True
        idle, self._idle = self._idle, {}
        return self._stale + [connection for kept in idle.values() for connection, _ in kept]
