"""Recognition of overloaded nodes.

An attempt that times out is normally repeated, and cleaned up if it was an acquire. That is right for a node that hangs. For a
node that is merely behind, it turns each call into many requests, which keep the node behind after the surge has ended.

So a node is *overloaded* while ``LATE_MAX`` attempts at it were late within ``WINDOW``. An attempt at such a node keeps waiting
instead of being repeated, and cleanups are deferred (see :mod:`.deferred`). ``sdk/conformance`` has the cases.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

LATE_MAX = 10
WINDOW = 10.0
SILENT_AFTER = 1.0
"""Seconds without a response after which an overloaded node may as well hang, so that attempts leave time for other nodes."""


class Overload:
    """The recent late attempts at each node. Only atomic operations are used, so there is no lock."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._late = {url: deque([float("-inf")] * LATE_MAX, LATE_MAX) for url in urls}

    def record_late(self, url: str, now: float) -> None:
        """Records an attempt that timed out, or would have if it had not been given more time."""
        self._late[url].append(now)

    def applies(self, url: str, now: float) -> bool:
        return now < self._late[url][0] + WINDOW
