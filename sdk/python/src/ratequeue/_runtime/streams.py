"""An asyncio connection to a node."""

from __future__ import annotations

import asyncio
import contextvars
import socket
import time
from typing import Any, Callable, Optional

from .._core.effects import Send
from .._core.outage import Call
from .._core.wire import NoResponse, Response
from . import transport
from .http1 import Endpoint, ProtocolError, ResponseReader
from .resolver import Address, Resolver

READ_BYTES = 16 << 10
NEXT_ADDRESS_AFTER = 0.25
"""Seconds after which the next address of a host is tried as well, as in RFC 8305."""
STEP_MAX = 0.25
STEPS_MIN = 8


class Countdown:
    """A timeout that does not count the time for which the event loop is blocked.

    It expires after a number of short timers, each started by the one before. If the application computes for 5 s while a
    request with a timeout of 2 s is in flight, that costs one step of 0.25 s, and the loop still reads the response.
    ``hold`` is the part of ``seconds`` in which nothing is expected to happen, and needs no steps.
    """

    def __init__(self, seconds: float, hold: float, on_expiry: Callable[[], object]) -> None:
        rest = max(seconds - hold, 0.0)
        self._steps = max(STEPS_MIN, int(rest / STEP_MAX))
        self._step = rest / self._steps
        self._on_expiry = on_expiry
        self._timer = asyncio.get_running_loop().call_later(seconds - rest + self._step, self._on_step)

    def cancel(self) -> None:
        self._timer.cancel()

    def pause(self) -> None:
        """Stops the countdown. Its timer runs once more, so that the next request may use it."""
        self._steps = min(self._steps, 0)

    def restart(self, seconds: float) -> bool:
        """Reuses the timer of a paused countdown, which adds at most one step. Returns False if that is not possible."""
        if self._steps or self._step > STEP_MAX or not 0 < STEPS_MIN * self._step <= seconds:
            self.cancel()
            return False
        self._steps = int(seconds / self._step) + 1
        return True

    def _on_step(self) -> None:
        self._steps -= 1
        if self._steps > 0:
            self._timer = asyncio.get_running_loop().call_later(self._step, self._on_step)
        elif self._steps == 0:
            self._steps = -1
            self._on_expiry()


class _Stream(asyncio.BufferedProtocol):
    """One TCP connection. It has its own buffer, because asyncio would allocate 256 KiB for every read."""

    def __init__(self) -> None:
        self.reader = ResponseReader()
        self.is_open = True
        self.countdown: Optional[Countdown] = None
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._result: Optional[asyncio.Future[Optional[Exception]]] = None

    def connection_made(self, made: Any) -> None:
        self._transport: asyncio.Transport = made
        self.is_readable = transport.readability(made.get_extra_info("socket").fileno())

    def start(self, request: bytes) -> asyncio.Future[Optional[Exception]]:
        """Sends a request. The result is None once :attr:`reader` has the response, or else the error."""
        self.reader.expect()
        result = self._result = asyncio.get_running_loop().create_future()
        if self.is_open:
            self._transport.write(request)
        else:
            self._received(b"")
        return result

    def abort(self) -> None:
        if self.is_open:
            self.is_open = False
            self._transport.abort()

    def time_out(self) -> None:
        self._finish(TimeoutError())

    def time_out_in_overload(self, call: Call) -> None:
        if call.has_met_overload and self._result is not None:
            self.time_out()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if nbytes:
            self._received(self._buffer[:nbytes])

    def eof_received(self) -> None:
        self._received(b"")

    def connection_lost(self, error: Optional[Exception]) -> None:
        self.is_open = False
        if error is None:
            self._received(b"")
        else:
            self._finish(error if isinstance(error, OSError) else ProtocolError(str(error)))
        if not self.closed.done():
            self.closed.set_result(None)

    def _received(self, data: bytes | memoryview) -> None:
        if self._result is None:
            # On an idle connection this is the end of the stream, or a gateway's 408 before it.
            self.abort()
            return
        try:
            if self.reader.feed(data):
                self._finish(None)
        except ProtocolError as error:
            self._finish(error)

    def _finish(self, error: Optional[Exception]) -> None:
        result, self._result = self._result, None
        if result is not None and not result.done():
            result.set_result(error)
        if error is not None or not self.reader.is_reusable:
            self.abort()


class StreamConnection:
    def __init__(self, endpoint: Endpoint, resolver: Resolver) -> None:
        self._endpoint = endpoint
        self._resolver = resolver
        self._stream: Optional[_Stream] = None

    async def handle_request(self, send: Send, sent: float) -> Response | NoResponse:
        unsent = True
        try:
            stream = self._stream
            # The loop may not have run since the peer closed the connection.
            if stream is None or not stream.is_open or stream.is_readable():
                stream = await self._connect(min(transport.CONNECT_TIMEOUT, send.timeout))
            unsent = False
            result = stream.start(self._endpoint.encode(send))
            countdown, hold = stream.countdown, send.request.hold
            if hold or countdown is None or not countdown.restart(send.timeout):
                countdown = Countdown(send.timeout, hold, stream.time_out)
                stream.countdown = None if hold else countdown
            cut = None
            if (call := send.call) is not None and (cutoff := send.cutoff()) < send.timeout:
                cut = result.get_loop().call_later(cutoff, stream.time_out_in_overload, call)
            try:
                failure = await result
            finally:
                if cut is not None:
                    cut.cancel()
                (countdown.cancel if hold else countdown.pause)()
            if failure is not None:
                return transport.failure(send, failure, unsent=False, timed_out=isinstance(failure, TimeoutError))
            return stream.reader.response(send.url, sent)
        except (OSError, ProtocolError, UnicodeError) as error:
            return transport.failure(send, error, unsent=unsent, timed_out=isinstance(error, TimeoutError))

    async def aclose(self) -> None:
        stream, self._stream = self._stream, None
        # The garbage collector may close a request's coroutine after its loop has ended.
        if stream is not None and stream.closed.get_loop().is_running():
            stream.abort()
            await stream.closed

    async def _connect(self, timeout: float) -> _Stream:
        await self.aclose()
        # In an empty context, or the connection would keep the context variables of its first caller alive.
        task = contextvars.Context().run(asyncio.get_running_loop().create_task, self._open())
        countdown = Countdown(timeout, 0.0, task.cancel)
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            raise
        finally:
            countdown.cancel()
        if task.cancelled():
            raise TimeoutError
        return task.result()

    async def _open(self) -> _Stream:
        endpoint = self._endpoint
        context = transport.tls_context(endpoint.settings) if endpoint.is_tls else None
        began = time.monotonic()
        sock = await _connect_any(await self._resolver.addresses())
        try:
            _, self._stream = await asyncio.get_running_loop().create_connection(
                _Stream, sock=sock, ssl=context, server_hostname=endpoint.host if context else None
            )
        except BaseException:
            # The loop closes its transport in the next iteration.
            await asyncio.sleep(0)
            sock.close()
            raise
        endpoint.on_connect(time.monotonic() - began)
        return self._stream


async def _connect_any(addresses: list[Address]) -> socket.socket:
    """Returns a socket for the first address that accepts. asyncio can do this itself, but uvloop cannot."""
    if len(addresses) == 1:
        return await _connect_to(addresses[0])
    error: BaseException = OSError("the host has no address")
    attempts: set[asyncio.Task[socket.socket]] = set()
    try:
        while addresses or attempts:
            if addresses:
                attempts.add(asyncio.create_task(_connect_to(addresses.pop(0))))
            done, _ = await asyncio.wait(attempts, timeout=NEXT_ADDRESS_AFTER, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                attempts.remove(attempt)
                if (failure := attempt.exception()) is None:
                    return attempt.result()
                error = failure
        raise error
    finally:
        for attempt in attempts:
            if not attempt.cancel() and not attempt.cancelled() and attempt.exception() is None:
                attempt.result().close()


async def _connect_to(address: Address) -> socket.socket:
    sock = socket.socket(address[0], socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(sock, address[1])
    except BaseException:
        sock.close()
        raise
    return sock
