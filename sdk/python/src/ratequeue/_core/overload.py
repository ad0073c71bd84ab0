"""Recognition of overloaded nodes.

An attempt that times out is normally repeated, and cleaned up if it was an acquire. That is right for a node that hangs. For a
node that is merely behind, it turns each call into many requests, which keep the node behind after the surge has ended.

So a node is *overloaded* while ``LATE_MAX`` attempts at it were late within ``WINDOW``. Its cleanups are deferred (see
:mod:`.deferred`). An attempt at it keeps waiting instead of being repeated only if its *score* shows that most attempts are
late. Behind a load balancer, some attempts may hang while a retry would succeed. ``sdk/conformance`` has the cases.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

LATE_MAX = 10
WINDOW = 10.0
SCORE_MAX, SCORE_PATIENT = 40, 20
SCORE_LATE, SCORE_TIMELY = 2, 3
SILENT_AFTER = 1.0
"""Seconds without a response after which an overloaded node may as well hang, so that attempts leave time for other nodes."""


class Overload:
    """The recent late attempts at each node. There is no lock, because a lost update of a score is harmless."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._late = {url: deque([float("-inf")] * LATE_MAX, LATE_MAX) for url in urls}
        self._scores = dict.fromkeys(urls, 0)

    def record_late(self, url: str, now: float) -> None:
        """Records an attempt that timed out, or would have if it had not been given more time."""
        self._scores[url] = min(self._score(url, now) + SCORE_LATE, SCORE_MAX)
        self._late[url].append(now)

    def record_timely(self, url: str) -> None:
        """Records an acquire that the node decided, and that was not late."""
        if score := self._scores.get(url):
            self._scores[url] = max(score - SCORE_TIMELY, 0)

    def is_mostly_late(self, url: str, now: float) -> bool:
        return self._score(url, now) >= SCORE_PATIENT

    def _score(self, url: str, now: float) -> int:
        return self._scores[url] if now < self._late[url][-1] + WINDOW else 0

    def applies(self, url: str, now: float) -> bool:
        return now < self._late[url][0] + WINDOW
