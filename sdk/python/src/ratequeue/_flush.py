"""Waits for the pending releases of the whole process."""

from __future__ import annotations

import time
from collections.abc import Iterator

from ._core.durations import Duration
from ._core.log import log
from ._core.outbox import OUTBOX
from ._core.state import Core
from ._core.wire import milliseconds
from ._lease import LeaseState
from ._runtime.runner import all_runners, snapshot

TIMEOUT = 5.0
POLL = 0.005
"""Seconds between two checks. Releases are answered on any thread or event loop, so a flush polls."""
TAKE_OVER_AFTER = 1.0
"""Seconds after which the outbox also sends a release, because its event loop may be stopped, or blocked by the flush."""


class _Cleanups:
    """The failed or cancelled acquires of one client, whose leases are not known yet."""

    def __init__(self, core: Core) -> None:
        self._core, self._began_by = core, core.clock()
        self._attempts = snapshot(core.abandoning)

    def is_pending(self) -> bool:
        if self._attempts:
            self._attempts = [each for each in self._attempts if each in self._core.abandoning]
            # Those that have left may have been deferred.
            self._began_by = self._core.clock()
        return bool(self._attempts) or self._core.deferred.has_pending(self._began_by)


class Flush:
    """The releases that were pending when a flush began. Later ones are left out, so that it ends in a busy process too."""

    def __init__(self, timeout: Duration) -> None:
        self._timeout = milliseconds("timeout", timeout, 0) / 1000
        runners = all_runners()
        for owner in [owner for runner in runners for owner in runner.cleanups.copy()]:
            # release_soon() has only scheduled the release.
            if isinstance(owner, LeaseState) and owner.released:
                owner.end()
        self._cleanups = [_Cleanups(core) for core in {runner.core for runner in runners}]
        self._releases: set[str] = set()

    @property
    def is_done(self) -> bool:
        return not (self._cleanups or self._releases)

    def pauses(self) -> Iterator[float]:
        """Yields seconds to sleep, until no release is pending or the time is up."""
        began, has_taken_over, is_first = time.monotonic(), False, True
        while True:
            left = [each for each in self._cleanups if each.is_pending()]
            # A cleanup that has ended may have left a release.
            if is_first or len(left) < len(self._cleanups):
                # In this order, because a release moves from the first to the second.
                self._releases.update(OUTBOX.unbilled.copy(), OUTBOX.entries.copy())
            self._cleanups, is_first = left, False
            self._releases = set(filter(OUTBOX.is_pending, self._releases))
            if self.is_done:
                return
            elapsed = time.monotonic() - began
            if elapsed >= self._timeout:
                what = f"{len(self._releases)} releases" if self._releases else "the cleanups of failed acquires"
                log.warning("flush: %s are still pending after %g s", what, self._timeout)
                return
            if elapsed >= TAKE_OVER_AFTER and not has_taken_over:
                has_taken_over = True
                for lease_id in self._releases:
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
    return waiting.is_done
