"""Support for both ``httpx`` and its fork ``httpx2``, whose classes are alike but unrelated."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterable
from typing import Any, Optional

from .._core.feedback import Ending
from .._providers.response import ProviderResponse
from .._providers.stream_usage import UsageFilter
from ..errors import RateQueueError
from .outgoing import Changes, Outgoing
from .patches import shallow_copy
from .policy import Policy


def library(value: object) -> Any:
    """Returns the module, httpx or httpx2, that defines the class of ``value`` or one of its bases; else None."""
    for kind in type(value).__mro__:
        package = kind.__module__.partition(".")[0]
        if package in ("httpx", "httpx2"):
            return sys.modules[package]
    return None


@functools.cache
def subclass(mixin: type[Any], base: type[Any]) -> type[Any]:
    return type(mixin.__name__, (mixin, base), {})


def has_streamed_prompt(policy: Policy, request: Any) -> bool:
    """Returns True if the request generates or embeds, and its body must be read into memory to be inspected."""
    return not is_repeatable(request) and policy.has_prompt(request, request.method, str(request.url))


def is_repeatable(request: Any) -> bool:
    """Returns True if the body is in memory, or is a form that can rewind its files."""
    if not hasattr(request.stream, "fields"):
        return isinstance(request.stream, library(request).ByteStream)
    files = (getattr(field, "file", b"") for field in request.stream.fields)
    return all(isinstance(file, (str, bytes)) or getattr(file, "seekable", lambda: False)() for file in files)


def changed(request: Any, changes: Optional[Changes]) -> Any:
    if changes is None:
        return request
    copy = shallow_copy(request)
    copy.headers = changes.headers(request.headers)
    if changes.body is not None:
        copy.stream, copy._content = library(request).ByteStream(changes.body), changes.body
    return copy


def plan(policy: Policy, request: Any) -> Outgoing:
    httpx = library(request)
    try:
        body = request.content
    except httpx.RequestNotRead:
        # A redirected request has its bytes only as a stream. Any other stream is an upload that must not be consumed here.
        body = b"".join(request.stream) if isinstance(request.stream, httpx.ByteStream) else b""
    return policy.plan(request, request.method, str(request.url), body, _form_model(request.stream))


def _form_model(stream: Any) -> Optional[str]:
    """Returns the field ``model`` of a multipart body, without reading its files."""
    fields = getattr(stream, "fields", None)
    values = (getattr(field, "value", None) for field in fields or () if getattr(field, "name", None) == "model")
    return next((value for value in values if isinstance(value, str)), None)


def read_ahead(stream: Any) -> Any:
    """Returns a response body that ends even if it is abandoned. Only asyncio can read it in the background."""
    base = library(stream).AsyncByteStream
    return _reading_ahead(base)(stream) if isinstance(stream, base) else stream


@functools.cache
def _reading_ahead(base: type[Any]) -> type[Any]:
    # Imported on first use, to keep asyncio out of a blocking program.
    from .prefetch import ReadAhead

    return type(ReadAhead.__name__, (ReadAhead, base), {})


class Departure:
    """Surrounds the call of a transport, and tracks whether its request may have reached the provider.

    A task is often cancelled while it waits for a connection. The library's own transport shows that through its ``trace``.
    """

    def __init__(self, transport: Any, request: Any) -> None:
        self._request = request
        self._httpx = library(request)
        self._extensions = request.extensions
        self._is_traced = type(transport) is self._httpx.AsyncHTTPTransport and "trace" not in request.extensions
        self._has_started = self._was_written = False

    def __enter__(self) -> None:
        self._has_started = True
        if self._is_traced:
            self._request.extensions = {**self._extensions, "trace": self._trace}

    def __exit__(self, kind: object, *_: object) -> None:
        self._was_written |= kind is None
        if self._is_traced:
            self._request.extensions = self._extensions

    async def _trace(self, event: str, _: object) -> None:
        # A provider cannot serve a request without its body. A cancelled write may have completed, so its start counts.
        if event.endswith("send_request_headers.started"):
            self._was_written |= self._request.headers.get("content-length", "0") == "0"
        elif event.endswith("send_request_body.started"):
            self._was_written = True

    def ending(self, error: BaseException) -> Ending:
        """Returns how an exception ends the exchange."""
        httpx = self._httpx
        cancelled = getattr(sys.modules.get("asyncio"), "CancelledError", ())
        is_withdrawn = self._is_traced and not self._was_written and isinstance(error, cancelled)
        # A RateQueueError is from the acquire of an inner layer.
        if is_withdrawn or not self._has_started or isinstance(error, RateQueueError):
            return "unused"
        unsent = (
            httpx.ConnectError,
            httpx.ConnectTimeout,
            httpx.PoolTimeout,
            httpx.ProxyError,
            httpx.UnsupportedProtocol,
            httpx.LocalProtocolError,
        )
        return "unsent" if isinstance(error, unsent) else "broken" if isinstance(error, Exception) else "closed"


class Decoder:
    """Decodes a raw response body. The library's own decoder supports exactly the encodings that its requests accept."""

    def __init__(self, response: Any) -> None:
        self._headers = response.headers
        self._library = library(response)
        self._is_encoded = "content-encoding" in self._headers

    @functools.cached_property
    def _decoder(self) -> Any:
        return self._library.Response(200, headers=self._headers)._get_content_decoder()

    def decode(self, raw: Optional[bytes]) -> Iterable[bytes]:
        """Decodes the next part, or with None the end."""
        if not self._is_encoded:
            return (raw,) if raw else ()
        decoded = self._decoder.flush() if raw is None else self._decoder.decode(raw)
        return (decoded,) if isinstance(decoded, bytes) else decoded


def decoded_start(response: Any, raw: bytes, size: int) -> bytes:
    """Returns about ``size`` bytes of the body that starts with ``raw``, or less if it is corrupt."""
    start = b""
    with contextlib.suppress(Exception):
        for part in Decoder(response).decode(raw):
            if len(start := start + part) >= size:
                break
    return start


class Tee:
    """Shows a raw response body to a :class:`ProviderResponse`. With a filter, the application gets the decoded body."""

    def __init__(self, response: Any, reader: ProviderResponse, usage_filter: Optional[UsageFilter]) -> None:
        self.reader = reader
        self._decoder = Decoder(response)
        self._filter = usage_filter
        if usage_filter is not None:
            response.headers = response.headers.copy()
            for name in ("content-encoding", "content-length"):
                response.headers.pop(name, None)

    def feed(self, raw: bytes) -> bytes:
        """Returns the part of the body that the application gets."""
        if self._filter is not None:
            return self.feed_decoded(b"".join(self._decoder.decode(raw)))
        try:
            for part in self._decoder.decode(raw) if self.reader.reading else ():
                self.reader.feed(part)
        except Exception as error:  # The application's own read reports a corrupt body.
            self.reader.give_up(type(error).__name__)
        return raw

    def feed_decoded(self, part: bytes) -> bytes:
        self.reader.feed(part)
        return part if self._filter is None else self._filter.push(part)

    def flush(self) -> bytes:
        """Returns the bytes that were held back until the end of the body."""
        if self._filter is None:
            return b""
        return self.feed_decoded(b"".join(self._decoder.decode(None))) + self._filter.flush()
