"""Waits for the pending releases of the whole process."""

from __future__ import annotations

import time
from collections.abc import Iterator

from ._core.durations import Duration
from ._core.log import log
from ._core.outbox import OUTBOX
from ._core.wire import milliseconds
from ._lease import LeaseState
from ._runtime.runner import all_runners

TIMEOUT = 5.0
POLL = 0.005
"""Seconds between two checks. Releases are answered on any thread or event loop, so a flush polls."""
TAKE_OVER_AFTER = 1.0
"""Seconds after which the outbox also sends a release, because its event loop may be stopped, or blocked by the flush."""


class Flush:
    """The releases that were pending when a flush began. Later ones are left out, so that it ends in a busy process too."""

    def __init__(self, timeout: Duration) -> None:
        self._timeout = milliseconds("timeout", timeout, 0) / 1000
        for owner in [owner for runner in all_runners() for owner in runner.cleanups.copy()]:
            # release_soon() has only scheduled the release.
            if isinstance(owner, LeaseState) and owner.released:
                owner.end()
        # In this order, because a release moves from the first to the second.
        self.pending = [*OUTBOX.unbilled.copy(), *OUTBOX.entries.copy()]

    def pauses(self) -> Iterator[float]:
        """Yields seconds to sleep, until no release is pending or the time is up."""
        began, has_taken_over = time.monotonic(), False
        while True:
            self.pending = list(filter(OUTBOX.is_pending, self.pending))
            if not self.pending:
                return
            elapsed = time.monotonic() - began
            if elapsed >= self._timeout:
                log.warning("flush: %d releases are still pending after %g s", len(set(self.pending)), self._timeout)
                return
            if elapsed >= TAKE_OVER_AFTER and not has_taken_over:
                has_taken_over = True
                for lease_id in self.pending:
                    OUTBOX.take_over(lease_id)
            yield POLL


def flush(timeout: Duration = TIMEOUT) -> bool:
    """Waits for the pending releases of all clients of this process, including those of ``install``.

    With background release or fast grants, call it before the process is killed or frozen, as at the shutdown of a web server.
    Leases that are still held are unaffected, and the clients stay usable. In a coroutine, await ``ratequeue.aio.flush()``.

    Returns True once no release from before the call is pending. After ``timeout`` seconds it logs a warning and returns
    False, and the releases are still retried. Raises :class:`ConfigurationError` for an invalid ``timeout``.
    """
    waiting = Flush(timeout)
    for seconds in waiting.pauses():
        time.sleep(seconds)
    return not waiting.pending
