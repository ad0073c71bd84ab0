"""Selection of the node for each request."""

from __future__ import annotations

import threading
from collections.abc import Collection, Sequence
from typing import Optional

from .lru import LruMap

SUSPECT_FOR = 2.0
"""Seconds between the probes of a suspect node that responses name as the leader."""
SILENT_AFTER = 1.0
"""Seconds without a response after which a timeout may mean that the node hangs, or that its connections are dead."""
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

    A node that fails to respond is *suspect* until it responds to a later request or is ready. It gets a request only after
    the other nodes have failed. A node that also fails a health check is *unreachable*, and comes last. See :mod:`.probes`.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = tuple(urls)
        self._by_address = {_address(url): url for url in self.urls}
        self._lock = threading.Lock()
        self._default = self.urls[0]
        self._leaders: LruMap[str] = LruMap(SUBJECTS_MAX)
        self._suspect_until: dict[str, float] = {}
        self._failed_at: dict[str, float] = {}
        self._reached_at: dict[str, float] = {}
        self._responded_at: dict[str, float] = {}
        """Unlike ``_reached_at``, this leaves out every 5xx and the errors of a gateway, so it shows that the node works."""
        self._unreachable_at: dict[str, float] = {}
        self._checked_at = float("-inf")
        self.shed_at = float("-inf")
        """The time of the last ``too-many-requests``."""
        self.probing: dict[tuple[str, str], tuple[float]] = {}
        """The deadlines of the probes in flight, by URL and path. Each tuple also identifies its probe."""
        self.connect_times: dict[str, float] = {}
        """Seconds that the last connection to each URL took to open, including DNS and TLS."""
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

    def due_suspect(self, leader: Optional[str], now: float) -> Optional[str]:
        """Returns the URL of a leader if it is suspect and its probe is due."""
        url = self._by_address.get(_address(leader)) if leader and self._suspect_until else None
        return url if url is not None and now >= self._suspect_until.get(url, float("inf")) else None

    def renew_suspicion(self, leader: Optional[str], now: float) -> Optional[str]:
        """Returns the result of :meth:`due_suspect` to one caller, which must probe that node."""
        with self._lock:
            if (url := self.due_suspect(leader, now)) is not None:
                self._suspect_until[url] = now + SUSPECT_FOR
            return url

    def responded(self, url: str, sent: float, now: float, works: bool = True) -> None:
        """Records a response. Only a request that was sent after the node's last failure shows a recovery."""
        self.reachable(url, now, works)
        if url in self._suspect_until and sent >= self._failed_at[url]:
            self._suspect_until.pop(url, None)

    def responded_at(self, url: str) -> float:
        """Returns when a response last showed that a node works."""
        return self._responded_at.get(url, float("-inf"))

    def is_silent(self, url: str, now: float) -> bool:
        return now >= self.responded_at(url) + SILENT_AFTER

    def connected(self, url: str, seconds: float) -> None:
        self.connect_times[url] = seconds

    def reachable(self, url: str, now: float, works: bool) -> None:
        self._reached_at[url] = now
        if works:
            self._responded_at[url] = now
        self._unreachable_at.pop(url, None)

    def unreachable(self, url: str, sent: float, now: float) -> None:
        """Records a failed health check, unless the node has responded to another request meanwhile."""
        if self._reached_at.get(url, float("-inf")) < sent:
            self._unreachable_at[url] = now
            self.unresponsive(url, now)

    def all_unreachable_at(self) -> float:
        """Returns the time of the oldest failed health check if all nodes are unreachable, and otherwise minus infinity."""
        return min(self._unreachable_at.get(url, float("-inf")) for url in self.urls)

    def claim_check(self, now: float, interval: float) -> bool:
        """Returns True to one caller when all nodes may be checked again."""
        with self._lock:
            if now < self._checked_at + interval:
                return False
            self._checked_at = now
            return True

    def granted(self, resource: str, group: str, url: str, leader: Optional[str], now: float) -> None:
        """Records the leader hint of a grant, and routes the lease's group like its resource."""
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
            self._failed_at[url] = now
            self._suspect_until[url] = now + SUSPECT_FOR
            successor = self._after(url, self.urls)
            for subject, leader in self._leaders.items():
                if leader == url:
                    self._leaders[subject] = successor
            if self._default == url:
                self._default = successor

    def move_on(self, subject: Optional[str], url: str, untried: Collection[str] = ()) -> None:
        """Moves one subject from ``url`` to the next node, unless it has already moved."""
        with self._lock:
            if subject is None:
                if self._default == url:
                    self._default = self._after(url, untried)
            elif self._leaders.get(subject, self._default) == url:
                self._leaders.store(subject, self._after(url, untried))

    def _after(self, url: str, candidates: Collection[str]) -> str:
        """Returns the next of the healthiest candidates, or the next node if there is no candidate."""
        start = self.urls.index(url) + 1
        ring = self.urls[start:] + self.urls[:start]
        return min(
            (each for each in ring if each in candidates),
            key=lambda each: (each in self._unreachable_at, each in self._suspect_until),
            default=ring[0],
        )


def _address(url: str) -> str:
    return url.rpartition("://")[2].rstrip("/")
