"""Ends the lease of a response that the application has stopped reading.

An SDK's stream that is left with ``break`` is closed only when the garbage collector finds it, which may be never. Under asyncio,
:class:`ReadAhead` receives the rest, so the lease ends with the provider's work and has the exact usage. :class:`IdleWatch`
bounds all other cases. Either way, the application can still read the whole body later.

A billed lease whose usage is still to come expires instead of being released, because the server accepts only one release.
"""

from __future__ import annotations

import asyncio
import time
import weakref
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, Optional

from .._core.log import warn_once
from .._lease import BaseLease

IDLE_MAX = 30.0
"""Seconds without a read after which the lease is released."""
DOWNLOAD_IDLE_MAX = 600.0
"""That time for a body that is not an event stream, once its reading has begun. The application may be working on a part."""
EXPIRED_MAX = 540.0
"""Seconds for which an expired lease waits for its usage. The server accepts its release for ten minutes."""
READ_AHEAD_AFTER = 1.0
READ_AHEAD_MAX = 8 << 20
"""Bytes that are buffered for the application."""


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


class ReadAhead:
    """An asynchronous httpx body that is read into a buffer while the application does not read it."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._parts: AsyncIterator[bytes] = stream.__aiter__()
        self._buffer: deque[bytes] = deque()
        self._size = 0
        self._error: Optional[Exception] = None
        self._task: Optional[asyncio.Task[None]] = None
        self._is_wanted = False
        self._read_at = time.monotonic()
        self._timer: Optional[asyncio.TimerHandle] = None
        self._arm(READ_AHEAD_AFTER)

    def _arm(self, seconds: float) -> None:
        # Weak, so that dropping the response still releases the lease at once.
        self._timer = asyncio.get_running_loop().call_later(seconds, ReadAhead._start, weakref.ref(self))

    @staticmethod
    def _start(reference: weakref.ref[ReadAhead]) -> None:
        body = reference()
        if body is None:
            return
        # A read does not reset the timer, which would cost more than inspecting its chunk.
        body._timer = None
        if body._is_wanted:
            return
        if (left := body._read_at + READ_AHEAD_AFTER - time.monotonic()) > 0:
            body._arm(left)
        elif body._task is None or body._task.done():
            body._task = asyncio.ensure_future(body._fill())

    async def _fill(self) -> None:
        try:
            while not self._is_wanted and self._size < READ_AHEAD_MAX:
                self._buffer.append(await self._parts.__anext__())
                self._size += len(self._buffer[-1])
        except Exception as error:  # Including StopAsyncIteration.
            self._error = self._error or error

    async def _next(self) -> bytes:
        self._is_wanted = True
        if self._task is not None and not self._buffer:
            await self._task
        if self._buffer:
            self._size -= len(self._buffer[0])
            return self._buffer.popleft()
        if self._error is not None:
            raise self._error
        return await self._parts.__anext__()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while True:
            try:
                part = await self._next()
            except StopAsyncIteration:
                return
            self._is_wanted, self._read_at = False, time.monotonic()
            if self._timer is None:
                self._arm(READ_AHEAD_AFTER)
            yield part

    async def aclose(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        try:
            if self._task is not None and self._task.cancel():
                await asyncio.wait([self._task])
        finally:
            await self._stream.aclose()
