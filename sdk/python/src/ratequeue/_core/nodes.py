"""Selection of the node for each request."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Optional

from .lru import LruMap

SUSPECT_FOR = 2.0
"""Seconds for which an unresponsive node is not accepted as a leader."""
SUBJECTS_MAX = 1024
"""Number of cached leaders. An eviction costs only one forwarded request."""


class Nodes:
    """The nodes of a cluster, and the one to try first for each subject. Thread-safe.

    A *subject* is a resource or the Raft group of a lease. Each region has its own leader, so a leader hint applies only
    to the subject of its response. Other requests go to the first URL that works, since any node accepts any request.

    A leader that is not among the configured URLs is ignored: the API key must go only where the user sends it, and
    behind a load balancer the address may be unreachable.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = tuple(urls)
        self._by_address = {_address(url): url for url in self.urls}
        self._lock = threading.Lock()
        self._default = self.urls[0]
        self._leaders: LruMap[str] = LruMap(SUBJECTS_MAX)
        self._suspect_until: dict[str, float] = {}

    def first(self, subject: Optional[str]) -> str:
        """Returns the node to try first."""
        with self._lock:
            return self._default if subject is None else self._leaders.get(subject, self._default)

    def prefer(self, subject: Optional[str], leader: Optional[str], now: float) -> None:
        """Records a leader hint, unless that node is unknown or was recently unresponsive.

        The scheme is ignored, because a cluster that is migrating to TLS may advertise https to a client that uses http.
        """
        if leader is None or subject is None:
            return
        url = self._by_address.get(_address(leader))
        with self._lock:
            if url is not None and now >= self._suspect_until.get(url, now):
                self._leaders.store(subject, url)

    def responded(self, url: str) -> None:
        with self._lock:
            self._suspect_until.pop(url, None)

    def unresponsive(self, url: str, now: float) -> None:
        """Moves all subjects of a node to the next one, so that only one request waits for its timeout."""
        with self._lock:
            self._suspect_until[url] = now + SUSPECT_FOR
            for subject, leader in self._leaders.items():
                if leader == url:
                    self._leaders[subject] = self._after(url)
            if self._default == url:
                self._default = self._after(url)

    def move_on(self, subject: Optional[str], url: str) -> None:
        """Moves one subject from ``url`` to the next node, unless it has already moved."""
        with self._lock:
            if subject is None:
                if self._default == url:
                    self._default = self._after(url)
            elif self._leaders.get(subject, self._default) == url:
                self._leaders.store(subject, self._after(url))

    def _after(self, url: str) -> str:
        return self.urls[(self.urls.index(url) + 1) % len(self.urls)]


def _address(url: str) -> str:
    return url.rpartition("://")[2].rstrip("/")
