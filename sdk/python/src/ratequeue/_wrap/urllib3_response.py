"""The responses of urllib3, which are inspected and edited while the application reads them."""

from __future__ import annotations

import contextlib
import functools
import ssl
from collections.abc import Iterator
from typing import Any, Optional

from urllib3.exceptions import ConnectTimeoutError

from .._core.feedback import Ending
from .._providers.response import ProviderResponse
from .._providers.stream_usage import UsageFilter
from .._runtime.collector import is_collecting
from .._sync import attempts
from .._sync.client import Client
from .._sync.lease import Lease
from ..errors import RateQueueError
from .attempt import Attempt
from .idle import IdleWatch
from .policy import ERROR_BODY_MAX

WRAPPERS_MAX = 5
"""Depth to which an exception is searched for its cause."""


class Held:
    """An attempt and its lease."""

    def __init__(self, client: Client, attempt: Attempt, lease: Lease) -> None:
        self._client = client
        self._attempt = attempt
        self._lease = lease

    def receive(self, status: int, headers: Any) -> ProviderResponse:
        return attempts.receive(self._client, self._attempt, self._lease, status, headers)

    def report_early(self) -> None:
        self._attempt.report_early(self._lease)

    def watch_reads(self, reader: ProviderResponse) -> IdleWatch:
        return IdleWatch(self._lease, reader.has_events, self._attempt.is_billed and reader.reading)

    def release(self, ending: Ending) -> None:
        self._lease._release(ending)

    @property
    def has_waited(self) -> bool:
        return self._attempt.has_waited

    @property
    def finished(self) -> bool:
        return self._lease.released

    def discard(self, response: Any, error: Optional[BaseException]) -> None:
        """Ends an attempt whose urllib3 response, if it has one, never reaches the application."""
        if response is not None:
            reader = self.receive(response.status, response.headers)
            if reader.needs_error_body:
                with contextlib.suppress(Exception):
                    reader.feed(response.read(ERROR_BODY_MAX, decode_content=True) or response.data)
        self.release("broken" if error is None else ending(error))


def ending(error: BaseException) -> Ending:
    """Returns how an exception ends an exchange. requests and urllib3 each wrap the cause."""
    cause: Any = error
    for _ in range(WRAPPERS_MAX):
        if isinstance(cause, RateQueueError):
            return "unused"
        # A refused connection and a failed name lookup are kinds of ConnectTimeoutError.
        if isinstance(cause, (ConnectTimeoutError, ssl.SSLCertVerificationError)):
            return "unsent"
        arguments = getattr(cause, "args", ())
        cause = getattr(cause, "reason", None) or next(
            (each for each in arguments if isinstance(each, Exception)), None
        )
    return "broken" if isinstance(error, Exception) else "closed"


def release_with_body(raw: Any, reader: ProviderResponse, held: Held) -> None:
    """Inspects a streamed urllib3 response, and releases the lease when the body ends or the response is closed or dropped."""
    _intercept(raw, _Body(raw, reader, held))


def edit(raw: Any, start: bytes, usage_filter: Optional[UsageFilter]) -> None:
    """Makes the application read ``start`` first, and then the rest of the body without its usage chunk."""
    if usage_filter is not None:
        raw.headers.pop("content-length", None)
        if raw._body:  # It is preloaded.
            raw._body = usage_filter.push(raw._body) + usage_filter.flush()
            return
    _intercept(raw, _Edited(raw, start, usage_filter))


def _intercept(raw: Any, handler: _Handler) -> None:
    kind = type(raw)
    vars(raw).setdefault("_ratequeue", {})[kind] = handler
    raw.__class__ = _inspecting(kind)  # type: ignore[arg-type]


_HANDLERS = {
    **dict.fromkeys(("read", "read1"), "read"),
    **dict.fromkeys(("stream", "read_chunked"), "iterate"),
    **dict.fromkeys(("release_conn", "drain_conn", "close"), "close"),
}
"""The method of a :class:`_Handler` for each method of a response."""


@functools.lru_cache(maxsize=64)
def _inspecting(kind: type[Any]) -> type[Any]:
    """Returns a subclass whose methods go through a :class:`_Handler`. A response with two handlers gets two subclasses."""

    def method(name: str) -> Any:
        def call(raw: Any, *args: Any, **kwargs: Any) -> Any:
            body = raw._ratequeue[kind]
            original = body.overridden.get(name) or getattr(kind, name).__get__(raw)
            return getattr(body, _HANDLERS[name])(raw, original, *args, **kwargs)

        return call

    methods = {name: method(name) for name in _HANDLERS if hasattr(kind, name)}
    return type(kind.__name__, (kind,), {"__module__": kind.__module__, **methods})


class _Handler:
    """Handles the methods of one response. It has no reference to that, so dropping the response drops the lease at once."""

    def __init__(self, raw: Any) -> None:
        self.overridden = {name: vars(raw).pop(name, None) for name in _HANDLERS if hasattr(type(raw), name)}
        # The methods call each other, and urllib3 releases the connection before it returns the last chunk.
        self._inside = False


class _Body(_Handler):
    """Inspects a body, and releases its lease."""

    def __init__(self, raw: Any, reader: ProviderResponse, held: Held) -> None:
        super().__init__(raw)
        self._reader = reader
        self._held = held
        self._idle = held.watch_reads(reader)

    def _call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        self._inside = True
        self._idle.read_started()
        try:
            chunk = function(*args, **kwargs)
        except BaseException as error:
            self._held.release(ending(error))
            raise
        finally:
            self._inside = False
            self._idle.read_ended()
        if chunk:
            self._reader.feed(chunk)
            self._held.report_early()
            if self._reader.finished and not self._held.finished:
                # Some SDKs stop at [DONE], and never close the response.
                self._held.release("eof")
        return chunk

    def read(self, raw: Any, original: Any, amt: Optional[int] = None, *args: Any, **kwargs: Any) -> Any:
        if self._inside or self._held.finished:
            return original(amt, *args, **kwargs)
        chunk = self._call(original, amt, *args, **kwargs)
        # After the last byte has arrived, a decoder may still hold more than was asked for.
        if raw.isclosed() and (len(chunk or b"") != amt or "content-encoding" not in raw.headers):
            self._held.release("eof")
        return chunk

    def iterate(self, raw: Any, original: Any, *args: Any, **kwargs: Any) -> Any:
        chunks = original(*args, **kwargs)
        return chunks if self._inside else self._inspected(chunks)

    def _inspected(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        while (chunk := self._call(next, chunks, None)) is not None:
            yield chunk
        self._held.release("eof")

    def close(self, raw: Any, original: Any) -> None:
        # A finalizer must not block. The lease has its own, which releases it in the background.
        is_dropped = is_collecting() or hasattr(raw, "_finalizing")
        if self._inside or self._held.finished or is_dropped:
            original()
            return
        try:
            # Only the body of an error shows whether to pause.
            if self._reader.needs_error_body:
                with contextlib.suppress(Exception):
                    self._call(raw.read, ERROR_BODY_MAX, decode_content=True)
            self._call(original)
        finally:
            self._held.release("closed")


class _Edited(_Handler):
    """Puts back the start of a body that has been read, and applies a filter to the rest."""

    def __init__(self, raw: Any, start: bytes, usage_filter: Optional[UsageFilter]) -> None:
        super().__init__(raw)
        self._pending = bytearray(start)
        self._filter = usage_filter

    def _pull(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        self._inside = True
        try:
            chunk = function(*args, **kwargs)
        finally:
            self._inside = False
        self._pending += (chunk or b"") if self._filter is None else self._filter.push(chunk or b"")
        return chunk

    def _end(self) -> None:
        self._pending += b"" if self._filter is None else self._filter.flush()

    def _take(self, size: Optional[int] = None) -> bytes:
        part = bytes(self._pending[:size])
        del self._pending[:size]
        return part

    def read(self, raw: Any, original: Any, amt: Optional[int] = None, *args: Any, **kwargs: Any) -> Any:
        if self._inside or amt == 0:
            return original(amt, *args, **kwargs)
        amt = None if amt is None or amt < 0 else amt
        is_due = amt is None
        while is_due or not self._pending:
            is_due = False
            if not self._pull(original, amt, *args, **kwargs) or (amt is None and raw.isclosed()):
                self._end()
                break
        part = self._take(amt)
        if amt is None and kwargs.get("cache_content"):
            raw._body = part
        return part

    def iterate(self, raw: Any, original: Any, *args: Any, **kwargs: Any) -> Any:
        chunks = original(*args, **kwargs)
        return chunks if self._inside else self._edited(chunks)

    def _edited(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        has_more = True
        while has_more or self._pending:
            if self._pending:
                yield self._take()
            elif self._pull(next, chunks, None) is None:
                has_more = False
                self._end()

    def close(self, raw: Any, original: Any) -> None:
        original()
