"""Leases for the requests of urllib3, which requests and boto3 send through."""

from __future__ import annotations

import contextlib
import functools
import ssl
import weakref
from collections.abc import Iterator
from typing import Any, Optional

from urllib3._collections import HTTPHeaderDict
from urllib3.exceptions import ConnectTimeoutError, MaxRetryError
from urllib3.util import Retry

from .._core.feedback import Ending
from .._providers.response import ProviderResponse
from .._runtime.collector import is_collecting
from .._sync import attempts
from .._sync.client import Client
from .._sync.functions import shared
from .._sync.lease import Lease
from ..errors import RateQueueError
from . import routes, signing
from .clients import shallow_copy
from .idle import IdleWatch
from .policy import ERROR_BODY_MAX, Attempt, Request, content_of

PARAMETERS = ("method", "url", "body", "headers", "retries", "redirect")
"""The first parameters of ``urlopen``."""
_POSITIONAL = (
    *PARAMETERS,
    "assert_same_host",
    "timeout",
    "pool_timeout",
    "release_conn",
    "chunked",
    "body_pos",
    "preload_content",
)
"""Instrumentation above the hook may pass all of these by position."""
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
        return IdleWatch(self._lease, reader.has_events)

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


class _DiscardingRetry(Retry):
    """Ends an attempt that urllib3 gives up or retries. The retry calls ``urlopen`` again, and takes its own lease."""

    held: weakref.ref[Held]
    """Weak, because the response keeps its ``Retry``."""

    def increment(
        self, method: Any = None, url: Any = None, response: Any = None, error: Any = None, *args: Any, **kwargs: Any
    ) -> Any:
        held = self.held() if hasattr(self, "held") else None
        try:
            retry = super().increment(method, url, response, error, *args, **kwargs)
        except MaxRetryError:
            if held is not None and self.raise_on_status:
                held.discard(response, error)
            raise
        if held is not None:
            held.discard(response, error)
        return retry


@functools.cache
def _discarding(kind: type[Retry]) -> type[Retry]:
    if issubclass(kind, _DiscardingRetry):
        return kind
    return _DiscardingRetry if kind is Retry else type(kind.__name__, (_DiscardingRetry, kind), {})


def hook(urlopen: Any) -> Any:
    """Returns the replacement of ``HTTPConnectionPool.urlopen`` for ``install``."""

    def limited(pool: Any, *args: Any, **kwargs: Any) -> Any:
        given = {**dict(zip(_POSITIONAL, args)), **kwargs}
        headers, retries = given.get("headers"), given.get("retries")
        sent = pool.headers if headers is None else headers
        held = _acquire(pool, given.get("method", ""), given.get("url", ""), given.get("body"), sent)
        if held is None:
            return urlopen(pool, *args, **kwargs)
        has_started = False
        try:
            if not isinstance(retries, Retry):
                retries = Retry.from_int(retries, redirect=given.get("redirect", True), default=pool.retries)
            changes = {"retries": shallow_copy(retries, _discarding(type(retries)))}  # type: ignore[arg-type]
            changes["retries"].held = weakref.ref(held)
            if held.has_waited and (signer := signing.botocore_signer(headers)):
                changes["headers"] = signer.renewed(headers, signer.create())
            # Each argument stays positional or named, because instrumentation below this hook may rely on that.
            first = [changes.pop(name, value) for name, value in zip(PARAMETERS, args)]
            has_started = True
            response = urlopen(pool, *first, *args[len(first) :], **{**kwargs, **changes})
            if held.finished:  # The response is that of a later attempt.
                return response
            reader = held.receive(response.status, response.headers)
            if not given.get("preload_content", True) and response.length_remaining != 0:
                release_with_body(response, reader, held)
                return response
            reader.feed(response.data or b"")
        except BaseException as error:
            held.release(ending(error) if has_started else "unused")
            raise
        held.release("eof")
        return response

    return limited


def _acquire(pool: Any, method: str, url: str, body: Any, headers: Any) -> Optional[Held]:
    # Only a request to a forwarding proxy has an absolute URL.
    if url.startswith("/"):
        host = f"[{pool.host}]" if ":" in pool.host else pool.host
        url = f"{pool.scheme}://{host}:{pool.port or ''}{url}"
    policy = routes.find(url)
    if policy is None:
        return None
    texts = {signing.text(name): signing.text(value) for name, value in headers.items()}
    request = Request(method.upper(), url, HTTPHeaderDict(texts), content_of(body))
    attempt = policy.attempt(request, request.method, url, request.content)
    client: Client = policy.client(Client, shared)
    lease = None if attempt is None else attempts.acquire(client, attempt)
    return None if attempt is None or lease is None else Held(client, attempt, lease)


def release_with_body(raw: Any, reader: ProviderResponse, held: Held) -> None:
    """Inspects a streamed urllib3 response, and releases the lease when the body ends or the response is closed or dropped."""
    kind = type(raw)
    vars(raw).setdefault("_ratequeue", {})[kind] = _Body(raw, reader, held)
    raw.__class__ = _inspecting(kind)  # type: ignore[arg-type]


_HANDLERS = {
    **dict.fromkeys(("read", "read1"), "read"),
    **dict.fromkeys(("stream", "read_chunked"), "iterate"),
    **dict.fromkeys(("release_conn", "drain_conn", "close"), "close"),
}
"""The method of :class:`_Body` for each method of a response."""


@functools.lru_cache(maxsize=64)
def _inspecting(kind: type[Any]) -> type[Any]:
    """Returns a subclass whose methods go through a :class:`_Body`. A response under two leases gets two such layers."""

    def method(name: str) -> Any:
        def call(raw: Any, *args: Any, **kwargs: Any) -> Any:
            body = raw._ratequeue[kind]
            original = body.overridden.get(name) or getattr(kind, name).__get__(raw)
            return getattr(body, _HANDLERS[name])(raw, original, *args, **kwargs)

        return call

    methods = {name: method(name) for name in _HANDLERS if hasattr(kind, name)}
    return type(kind.__name__, (kind,), {"__module__": kind.__module__, **methods})


class _Body:
    """Inspects one urllib3 response. It has no reference to that, so dropping the response drops the lease at once."""

    def __init__(self, raw: Any, reader: ProviderResponse, held: Held) -> None:
        self.overridden = {name: vars(raw).pop(name, None) for name in _HANDLERS if hasattr(type(raw), name)}
        self._reader = reader
        self._held = held
        self._idle = held.watch_reads(reader)
        # The methods call each other, and urllib3 releases the connection before it returns the last chunk.
        self._inside = False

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
