"""Receives the rest of an asyncio response that the application has stopped reading, so that its lease can end."""

from __future__ import annotations

import asyncio
import time
import weakref
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, Optional

READ_AHEAD_AFTER = 1.0
READ_AHEAD_MAX = 8 << 20
"""Bytes that are buffered for the application."""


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
