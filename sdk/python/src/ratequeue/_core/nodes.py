"""Selection of the node for each request."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Optional

from .lru import LruMap

SUSPECT_FOR = 2.0
"""Seconds for which an unresponsive node is not accepted as a leader."""
FAIL_BACK_AFTER = 20.0
"""Seconds between the probes of the first URLs after a failover. Those may be in a nearer region."""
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
        self.probe_at = float("inf")
        """The time of the next probe, from a failover until the first URL works again."""
        self.failed_back_at = float("-inf")
        """The leader hints of earlier requests must be ignored."""

    def first(self, subject: Optional[str]) -> str:
        """Returns the node to try first."""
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
        self._suspect_until.pop(url, None)

    def granted(self, resource: str, group: str, url: str, leader: Optional[str], now: float) -> None:
        """Records the response to an acquire, and routes the lease's group like its resource."""
        self.responded(url)
        if not self._leaders.get(group) == self._leaders.get(resource, self._default) == (leader or url):
            self.prefer(resource, leader, now)
            self.prefer(group, self.first(resource), now)

    def schedule_probe(self, now: float) -> None:
        if len(self.urls) > 1:
            self.probe_at = min(self.probe_at, now + FAIL_BACK_AFTER)

    def claim_probe(self, now: float) -> bool:
        """Returns True to one caller when a probe is due."""
        with self._lock:
            if now < self.probe_at:
                return False
            self.probe_at = now + FAIL_BACK_AFTER
            return True

    def fail_back(self, url: str, now: float) -> None:
        """Starts over from a node. The leaders go too, because another region names its own nodes for fast grants."""
        with self._lock:
            self._default, self.failed_back_at = url, now
            self._leaders.clear()
            if url == self.urls[0]:
                self.probe_at = float("inf")

    def unresponsive(self, url: str, now: float) -> None:
        """Moves all subjects of a node to the next one, so that only one request waits for its timeout."""
        self.schedule_probe(now)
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
