"""Leases for the requests of aiohttp.

aiohttp receives a body whether or not the application reads it. The body is therefore inspected as it arrives, and the lease is
released with the connection.
"""

from __future__ import annotations

import asyncio
import functools
import json
import traceback
from collections import deque
from typing import Any, Callable, Optional

import aiohttp
from multidict import CIMultiDict

from .._async import attempts
from .._async.client import AsyncClient
from .._async.functions import shared
from .._async.lease import Lease
from .._core.feedback import Ending
from .._providers.response import ProviderResponse
from .._providers.stream_usage import UsageFilter
from . import controls, patches, proxies, routes, signing
from .attempt import Attempt
from .outgoing import Changes, Outgoing
from .policy import Policy, Request, content_of, is_repeatable


def check_version() -> None:
    """Raises :class:`ConfigurationError` unless aiohttp has the private parts that this module uses."""
    if not hasattr(aiohttp.ClientSession, "_build_url"):
        raise patches.unsupported("aiohttp", "ClientSession._build_url")
    for name in ("_buffer", "_size", "_low_water", "_http_chunk_splits"):
        if name not in aiohttp.StreamReader.__init__.__code__.co_names:
            raise patches.unsupported("aiohttp", f"StreamReader.{name}")


def hook(send: Any) -> Any:
    """Returns the replacement of ``ClientSession._request`` for ``install``."""

    async def limited(session: Any, method: str, str_or_url: Any, **arguments: Any) -> Any:
        try:
            url = str(session._build_url(str_or_url))
        except (TypeError, ValueError):  # aiohttp reports it.
            url = ""
        policy = routes.find(url)
        if policy is None:
            return await send(session, method, str_or_url, **arguments)
        outgoing = _plan(policy, session, method.upper(), url, arguments)
        attempt = outgoing.attempt
        client: AsyncClient = policy.client(AsyncClient, shared)
        lease = None if attempt is None else await attempts.acquire(client, attempt)
        request = functools.partial(send, session, method, str_or_url)
        transmit = functools.partial(_transmit, outgoing, session, request, arguments)
        if attempt is None or lease is None:
            return await transmit()
        if attempt.has_waited and (signer := signing.botocore_signer(arguments.get("headers"))):
            try:
                arguments["headers"] = signer.renewed(arguments["headers"], await signer.create())
            except BaseException:
                await lease._release("unused")
                raise
        return await _exchange(client, outgoing, attempt, lease, transmit)

    return limited


class _CompleteHeaders(CIMultiDict[str]):
    """Headers that already include the session's defaults, apart from those that were removed.

    aiohttp follows redirects itself, and removes ``Authorization`` when one leaves the origin. The proxy's headers go with it.
    """

    def pop(self, key: str, *default: Any) -> Any:
        self._before_removing(key)
        return super().pop(key, *default)

    def popall(self, key: str, *default: Any) -> Any:
        self._before_removing(key)
        return super().popall(key, *default)

    def _before_removing(self, key: str) -> None:
        if key.lower() == "authorization":
            for name in (*controls.find(controls.as_dict(self)), proxies.WITHHELD):
                super().popall(name, None)


def hook_headers(prepare: Any) -> Any:
    """Returns the replacement of ``ClientSession._prepare_headers``, which adds the session's defaults."""

    def preparing(session: Any, headers: Any) -> Any:
        return _CompleteHeaders(headers) if isinstance(headers, _CompleteHeaders) else prepare(session, headers)

    return preparing


def _plan(policy: Policy, session: Any, method: str, url: str, arguments: dict[str, Any]) -> Outgoing:
    data = arguments.get("data")
    if arguments.get("json") is not None:
        # The session's serializer may accept more types. An estimate needs only their rough size.
        data = json.dumps(arguments["json"], default=str, skipkeys=True)
    headers = session._prepare_headers(arguments.get("headers"))
    # aiohttp and aiobotocore each have a wrapper for a body.
    request = Request(method, url, headers, content_of(getattr(data, "_value", getattr(data, "_stream", data))))
    return policy.plan(request, method, url, request.content, _form_model(data))


def _form_model(data: Any) -> Optional[str]:
    if isinstance(data, aiohttp.FormData):
        data = {options.get("name"): value for options, _, value in data._fields}
    model = data.get("model") if isinstance(data, dict) else None
    return model if isinstance(model, str) else None


async def _transmit(outgoing: Outgoing, session: Any, send: Callable[..., Any], arguments: dict[str, Any]) -> Any:
    """Returns the response that counts. ``raise_for_status`` does not apply to one that is discarded."""
    check = arguments.get("raise_for_status")
    check = session._raise_for_status if check is None else check
    while True:
        changed = _changed(session, arguments, outgoing.changes(is_repeatable(arguments.get("data"))))
        checks_later = check and outgoing.may_repeat
        response = await send(**({**changed, "raise_for_status": False} if checks_later else changed))
        try:
            size = outgoing.error_bytes(response.status)
            start = await _peek(response.content, size) if size else b""
            # After a redirect, the response may be from a proxy at another origin.
            has_moved = response.history and response.history[0].url.origin() != response.url.origin()
            headers = {} if has_moved else response.headers
            if not outgoing.repeats(response.status, headers, start, is_repeatable(arguments.get("data"))):
                if checks_later:
                    await check(response) if callable(check) else response.raise_for_status()
                return response
        except BaseException:
            response.close()
            raise
        response.close()


def _changed(session: Any, arguments: dict[str, Any], changes: Optional[Changes]) -> dict[str, Any]:
    if changes is None:
        return arguments
    headers = _CompleteHeaders(changes.headers(session._prepare_headers(arguments.get("headers"))))
    changed, data = {**arguments, "headers": headers}, arguments.get("data")
    if changes.body is not None and arguments.get("json") is not None:
        # Only the session's own serializer gives the exact body.
        headers.popall("content-length", None)
        changed["json"] = {**arguments["json"], "stream_options": changes.stream_options}
    elif changes.body is not None:
        content_type = "text/plain; charset=utf-8" if isinstance(data, str) else getattr(data, "content_type", None)
        changed["data"] = aiohttp.BytesPayload(changes.body, content_type=content_type or "application/octet-stream")
    return changed


async def _peek(content: Any, size: int) -> bytes:
    """Returns the start of a body, and leaves it in the buffer. aiohttp stops receiving when that is full."""
    while not content.is_eof() and content.exception() is None and content._size < min(size, content._low_water):
        await content._wait("read")
    return b"".join(getattr(content, "_buffer", ()))


async def _exchange(
    client: AsyncClient, outgoing: Outgoing, attempt: Attempt, lease: Lease, send: Callable[[], Any]
) -> Any:
    response = None
    try:
        response = await send()
        reader = await attempts.receive(client, attempt, lease, response.status, response.headers)
    except BaseException as error:
        if response is not None:
            response.close()
        elif isinstance(error, aiohttp.ClientResponseError) and error.status >= 400 and error.headers:
            # With raise_for_status, only the head of the response is left.
            attempt.receive(error.status, error.headers)
        await lease._release(_ending(error))
        raise

    content = response.content
    for chunk in getattr(content, "_buffer", ()):
        reader.feed(chunk)
    usage_filter = outgoing.usage_filter(response.status, response.headers)
    hider = _Hider(content, usage_filter) if usage_filter and hasattr(content, "_buffer") else None
    if content.is_eof() or response.connection is None or response.status == 101:
        await lease._release(_body_ending(content))
        return response

    def end() -> None:
        lease._state.release_soon(_body_ending(content))

    attempt.report_early(lease)
    content._buffer = _InspectedBuffer(content._buffer, reader, lambda: attempt.report_early(lease), hider)
    content.on_eof(end)
    response.connection.add_callback(end)
    return response


class _Hider:
    """Keeps the usage chunk out of the buffer of a response body, and corrects the body's counts of bytes."""

    def __init__(self, content: Any, usage_filter: UsageFilter) -> None:
        self._content = content
        self._filter = usage_filter
        arrived = b"".join(content._buffer)
        content._buffer.clear()
        self._add(self.passed(arrived))
        if content._http_chunk_splits:
            # Their offsets are those before the removal.
            content._http_chunk_splits.clear()
        content.on_eof(self._end)

    def passed(self, chunk: bytes) -> bytes:
        """Returns what the buffer gets in place of a chunk that the body has already counted."""
        part = self._filter.push(chunk)
        self._count(len(part) - len(chunk))
        return part

    def _end(self) -> None:
        rest = self._filter.flush()
        self._count(len(rest))
        self._add(rest)

    def _add(self, part: bytes) -> None:
        if part:
            deque.append(self._content._buffer, part)

    def _count(self, size: int) -> None:
        self._content._size += size
        self._content.total_bytes += size


class _InspectedBuffer(deque[bytes]):
    """The buffer of a response body, which shows each arriving chunk to a reader."""

    def __init__(
        self, buffered: deque[bytes], reader: ProviderResponse, on_chunk: Callable[[], None], hider: Optional[_Hider]
    ) -> None:
        super().__init__(buffered)
        self._reader = reader
        self._on_chunk = on_chunk
        self._hider = hider

    def append(self, chunk: bytes) -> None:
        if part := chunk if self._hider is None else self._hider.passed(chunk):
            super().append(part)
        self._reader.feed(chunk)
        self._on_chunk()


def _was_connecting(error: BaseException) -> bool:
    """Returns True if a cancellation arrived before the request had its first connection."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    is_redirected = any(frame.f_code.co_name == "_request" and frame.f_locals.get("history") for frame in frames)
    return not is_redirected and any(frame.f_globals.get("__name__") == "aiohttp.connector" for frame in frames)


def _ending(error: BaseException) -> Ending:
    # aiohttp's total timeout cancels the request, and replaces the exception.
    cause = error.__context__ if isinstance(error, asyncio.TimeoutError) else error
    if isinstance(cause, asyncio.CancelledError) and _was_connecting(cause):
        return "unused" if cause is error else "unsent"
    unsent = (aiohttp.ClientConnectorError, aiohttp.InvalidURL, getattr(aiohttp, "ConnectionTimeoutError", ()))
    return "unsent" if isinstance(error, unsent) else "broken" if isinstance(error, Exception) else "closed"


def _body_ending(content: Any) -> Ending:
    if content.is_eof():
        return "eof"
    # Closing a response leaves a plain ClientConnectionError in its body.
    failures = (aiohttp.ClientPayloadError, aiohttp.ServerConnectionError, OSError, asyncio.TimeoutError)
    return "broken" if isinstance(content.exception(), failures) else "closed"
