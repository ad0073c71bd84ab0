"""Tells an outage from an overload. ``docs/clients/outages.md`` states the rule, and ``sdk/conformance`` has the cases.

An acquire has met an outage only if every attempt in its :class:`Window` has failed. If a node shows that it works, the window
starts again, and the acquire is retried until its :class:`Call` has no time left. It is then rejected.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Callable, NamedTuple

from .nodes import Nodes

OUTAGE_AFTER = 3.0
"""Seconds of failed attempts after which ``on_unavailable`` applies."""
OVERLOAD_GRACE = 1.0
"""Seconds by which an acquire may exceed its timeout once a node has shed a request."""
RESPONSE_TIME_MIN = 0.2
"""Shortest timeout of an attempt, unless less time is left. Such a short timeout says nothing about the node."""


@dataclass
class Call:
    """The time limit of one acquire. It holds once a node has shed any request of the client."""

    nodes: Nodes
    clock: Callable[[], float]
    began: float
    ends: float
    waits: bool
    has_fallback: bool
    is_queued: bool = False

    @property
    def has_met_overload(self) -> bool:
        return self.nodes.shed_at >= self.began

    def time_left(self) -> float:
        """Returns the seconds until the call must end, which are infinite without an overload."""
        return self.ends - self.clock() if self.has_met_overload else math.inf

    def is_overdue(self) -> bool:
        """Returns True if it is too late for another attempt."""
        return self.time_left() <= RESPONSE_TIME_MIN

    def overdue_in(self) -> float:
        """Returns the seconds after which an overload would make the call overdue."""
        return self.ends - RESPONSE_TIME_MIN - self.clock()

    def cutoff(self) -> float:
        """Returns the seconds after which an overload ends an attempt that is sent now."""
        return max(self.ends - self.clock(), RESPONSE_TIME_MIN if self.has_met_overload else OVERLOAD_GRACE)


class _Timeout(NamedTuple):
    url: str
    sent: float
    ended: float
    lost_before: float


class Window:
    """The ``seconds`` for which the attempts of a request may fail, not counting those that this process has lost."""

    def __init__(self, nodes: Nodes, seconds: float, starts: float) -> None:
        self._nodes, self._seconds = nodes, seconds
        self._timeouts: list[_Timeout] = []
        self.ends = starts + seconds
        self.lost = 0.0

    def exclude(self, seconds: float) -> None:
        self.ends += seconds
        self.lost += seconds

    def restart(self, at: float) -> None:
        self.ends = at + self._seconds
        self._timeouts.clear()

    def add_timeout(self, url: str, sent: float, now: float) -> None:
        self._timeouts.append(_Timeout(url, sent, now, self.lost))

    def roll(self, now: float) -> bool:
        """Moves past the timeouts whose node has responded since they were sent. Returns True if there was one.

        The window also starts no later than now, so a long poll that fails early does not prolong it.
        """
        timeouts, self._timeouts = self._timeouts, []
        for timeout in timeouts:
            if (responded_at := self._nodes.responded_at(timeout.url)) > timeout.sent:
                worked_at = min(responded_at, timeout.ended) + self.lost - timeout.lost_before
                self.ends = max(self.ends, worked_at + self._seconds)
            else:
                self._timeouts.append(timeout)
        self.ends = min(self.ends, now + self._seconds)
        return len(self._timeouts) < len(timeouts)

    def failing_for(self, now: float) -> float:
        return self._seconds - (self.ends - now)
