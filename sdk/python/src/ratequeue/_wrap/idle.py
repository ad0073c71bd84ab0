"""Ends the lease of a response that the application has stopped reading.

An SDK's stream that is left with ``break`` is closed only when the garbage collector finds it, which may be never. Under asyncio,
:mod:`.prefetch` receives the rest, so the lease ends with the provider's work and has the exact usage. :class:`IdleWatch`
bounds all other cases. Either way, the application can still read the whole body later.

A billed lease whose usage is still to come expires instead of being released, because the server accepts only one release.
"""

from __future__ import annotations

import time
import weakref
from typing import Any, Optional

from .._core.log import warn_once
from .._lease import BaseLease

IDLE_MAX = 30.0
"""Seconds without a read after which the lease is released."""
DOWNLOAD_IDLE_MAX = 600.0
"""That time for a body that is not an event stream, once its reading has begun. The application may be working on a part."""
EXPIRED_MAX = 540.0
"""Seconds for which an expired lease waits for its usage. The server accepts its release for ten minutes."""


class IdleWatch:
    """Ends a lease after ``IDLE_MAX`` without a read. A read that waits for the provider is not idle time."""

    def __init__(self, lease: BaseLease[Any], has_events: bool, awaits_bill: bool) -> None:
        self._awaits_bill = awaits_bill
        self._idle_max = IDLE_MAX
        self._pause_max = IDLE_MAX if has_events else DOWNLOAD_IDLE_MAX
        # Weak, so that dropping the response still releases the lease at once.
        self._lease = weakref.ref(lease)
        self._since: Optional[float] = time.monotonic()
        self._timer = lease._state.runner.call_later(IDLE_MAX, self._check)
        lease._state.timers.append(self.cancel)

    def read_started(self) -> None:
        self._since = None

    def read_ended(self) -> None:
        self._idle_max, self._since = self._pause_max, time.monotonic()

    def cancel(self) -> None:
        self._timer.cancel()

    def _check(self) -> None:
        lease, since = self._lease(), self._since
        if lease is None or lease.released:
            return
        left = IDLE_MAX if since is None else since + self._idle_max - time.monotonic()
        if left > 0:
            self._timer = lease._state.runner.call_later(left, self._check)
            return
        message = "a response for %s was not read for %g s, so its lease has ended. Close a stream that you leave"
        warn_once(("idle", lease.resource), message, lease.resource, self._idle_max)
        if self._awaits_bill:
            lease._renewer.expire()
            self._timer = lease._state.runner.call_later(EXPIRED_MAX, lease._state.release_soon)
        else:
            lease.release_soon()
