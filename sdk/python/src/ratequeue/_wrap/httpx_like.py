"""Support for both ``httpx`` and its fork ``httpx2``, whose classes are alike but unrelated."""

from __future__ import annotations

import functools
import sys
from typing import Any, Optional

from .._providers.exchange import Ending
from .._providers.response import ProviderResponse
from ..errors import RateQueueError
from . import sdk_errors
from .idle import ReadAhead
from .policy import Attempt, Policy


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
    in_memory = isinstance(request.stream, library(request).ByteStream) or hasattr(request.stream, "fields")
    return not in_memory and policy.has_prompt(request, request.method, str(request.url))


def attempt(policy: Policy, request: Any, streamed: bool = False) -> Optional[Attempt]:
    httpx = library(request)
    try:
        body = request.content
    except httpx.RequestNotRead:
        # A redirected request has its bytes only as a stream. Any other stream is an upload that must not be consumed here.
        body = b"".join(request.stream) if isinstance(request.stream, httpx.ByteStream) else b""
    return policy.attempt(request, request.method, str(request.url), body, _form_model(request.stream), streamed)


def _form_model(stream: Any) -> Optional[str]:
    """Returns the field ``model`` of a multipart body, without reading its files."""
    fields = getattr(stream, "fields", None)
    values = (getattr(field, "value", None) for field in fields or () if getattr(field, "name", None) == "model")
    return next((value for value in values if isinstance(value, str)), None)


def read_ahead(stream: Any) -> Any:
    """Returns a response body that ends even if it is abandoned. Only asyncio can read it in the background."""
    base = library(stream).AsyncByteStream
    return subclass(ReadAhead, base)(stream) if isinstance(stream, base) else stream


def ending(error: BaseException, request: Any) -> Ending:
    """Returns how an exception from a transport ends an exchange."""
    httpx = library(request)
    unsent = (
        httpx.ConnectError,
        httpx.ConnectTimeout,
        httpx.PoolTimeout,
        httpx.ProxyError,
        httpx.UnsupportedProtocol,
        httpx.LocalProtocolError,
    )
    # A RateQueueError is from the acquire of an inner layer.
    return (
        "unsent"
        if isinstance(error, (*unsent, RateQueueError))
        else "broken"
        if isinstance(error, Exception)
        else "closed"
    )


def prevent_sdk_retry(error: RateQueueError, policy: Policy, request: Any) -> None:
    """Adapts an error to the SDK that sent the request. Both SDKs identify themselves with this header."""
    if policy.sdk is not None or "x-stainless-lang" in request.headers:
        by_headers = "anthropic-version" in request.headers or "Anthropic" in request.headers.get("user-agent", "")
        anthropic = policy.sdk in ("anthropic", "bedrock") or by_headers
        sdk_errors.adopt(error, "anthropic" if anthropic else "openai")


class Tee:
    """Decodes a copy of a raw response body for a :class:`ProviderResponse`."""

    def __init__(self, response: Any, reader: ProviderResponse) -> None:
        self._reader = reader
        self._headers = response.headers
        self._library = library(response)
        self._decoder: Any = None

    def feed(self, raw: bytes) -> None:
        if not self._reader.reading:
            return
        try:
            # The library's own decoder supports exactly the encodings that its requests accept.
            self._decoder = self._decoder or self._library.Response(200, headers=self._headers)._get_content_decoder()
            decoded = self._decoder.decode(raw)
            for part in (decoded,) if isinstance(decoded, bytes) else decoded:
                self._reader.feed(part)
        except Exception as error:  # The application's own read reports a corrupt body.
            self._reader.give_up(type(error).__name__)
