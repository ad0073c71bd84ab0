"""Reads a resource before its first acquires, because their loads depend on its limits.

The instance of a template cannot be read until an acquire has created it. One request therefore goes ahead, and the
others wait for its grant and for a second read.
"""

from __future__ import annotations

from typing import Callable

from .effects import Flow, Sleep

READ_MAX = 3.0
"""The longest wait for another request's read, in seconds."""
CREATION_MAX = 1.0
"""The longest wait for the acquire that creates an instance. If it takes longer it is queued, so the instance exists."""
RETRY_AFTER = 60.0
"""Seconds for which a resource that could not be read delays no request."""
POLL = 0.005
"""Requests poll, because they may be on different threads and event loops."""


class ColdStart:
    """The turns of one cold start. They are claimed by the atomic ``setdefault``, so that a fork inherits no lock."""

    def __init__(self) -> None:
        self._turns: dict[int, Turn] = {}

    def wait(self, turn: Turn, read: Callable[[], Flow[bool]], clock: Callable[[], float]) -> Flow[None]:
        """Waits until a request may acquire. ``read`` returns True if a resource does not exist."""
        turns = self._turns
        if 0 in turns and clock() > turns[0].until + RETRY_AFTER:
            turns = self._turns = {}
        for number in (0, 1):
            turn.until = clock() + READ_MAX
            holder = turns.setdefault(number, turn)
            if holder is turn:
                creates = (yield from read()) and number == 0
                turn.is_last = not creates
                turn.until = clock() + (CREATION_MAX if creates else 0.0)
                return
            while not holder.ended and clock() < holder.until:
                yield Sleep(POLL)
            if holder.is_last:
                return


class Turn:
    """One request's part in a cold start. The request sets ``ended`` after its acquire, however that ends."""

    def __init__(self) -> None:
        self.until = 0.0
        self.is_last = False
        self.ended = False
