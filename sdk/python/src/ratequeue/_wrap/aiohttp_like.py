"""Leases for the requests of aiohttp.

aiohttp receives a body whether or not the application reads it. The body is therefore inspected as it arrives, and the lease is
released with the connection.
"""

from __future__ import annotations

import asyncio
import json
import traceback
from collections import deque
from typing import Any, Callable, Optional

import aiohttp

from .._async import attempts
from .._async.client import AsyncClient
from .._async.functions import shared
from .._async.lease import Lease
from .._core.feedback import Ending
from .._providers.response import ProviderResponse
from . import patches, routes, signing
from .policy import Attempt, Policy, Request, content_of


def check_version() -> None:
    """Raises :class:`ConfigurationError` unless aiohttp has the private parts that this module uses."""
    for name in ("_build_url", "_prepare_headers"):
        if not hasattr(aiohttp.ClientSession, name):
            raise patches.unsupported("aiohttp", f"ClientSession.{name}")
    if "_buffer" not in aiohttp.StreamReader.__init__.__code__.co_names:
        raise patches.unsupported("aiohttp", "StreamReader._buffer")


def hook(send: Any) -> Any:
    """Returns the replacement of ``ClientSession._request`` for ``install``."""

    async def limited(session: Any, method: str, str_or_url: Any, **arguments: Any) -> Any:
        try:
            url = str(session._build_url(str_or_url))
        except (TypeError, ValueError):  # aiohttp reports it.
            url = ""
        policy = routes.find(url)
        attempt = None if policy is None else _attempt(policy, session, method.upper(), url, arguments)
        if policy is None or attempt is None:
            return await send(session, method, str_or_url, **arguments)
        client: AsyncClient = policy.client(AsyncClient, shared)
        lease = await attempts.acquire(client, attempt)
        if lease is None:
            return await send(session, method, str_or_url, **arguments)
        if attempt.has_waited and (signer := signing.botocore_signer(arguments.get("headers"))):
            try:
                arguments["headers"] = signer.renewed(arguments["headers"], await signer.create())
            except BaseException:
                await lease._release("unused")
                raise
        return await _exchange(client, attempt, lease, lambda: send(session, method, str_or_url, **arguments))

    return limited


def _attempt(policy: Policy, session: Any, method: str, url: str, arguments: dict[str, Any]) -> Optional[Attempt]:
    data = arguments.get("data")
    if arguments.get("json") is not None:
        # The session's serializer may accept more types. An estimate needs only their rough size.
        data = json.dumps(arguments["json"], default=str, skipkeys=True)
    headers = session._prepare_headers(arguments.get("headers"))
    # aiohttp and aiobotocore each have a wrapper for a body.
    request = Request(method, url, headers, content_of(getattr(data, "_value", getattr(data, "_stream", data))))
    return policy.attempt(request, method, url, request.content, _form_model(data))


def _form_model(data: Any) -> Optional[str]:
    if isinstance(data, aiohttp.FormData):
        data = {options.get("name"): value for options, _, value in data._fields}
    model = data.get("model") if isinstance(data, dict) else None
    return model if isinstance(model, str) else None


async def _exchange(client: AsyncClient, attempt: Attempt, lease: Lease, send: Callable[[], Any]) -> Any:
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
    if content.is_eof() or response.connection is None or response.status == 101:
        await lease._release(_body_ending(content))
        return response

    def end() -> None:
        lease._state.release_soon(_body_ending(content))

    attempt.report_early(lease)
    content._buffer = _InspectedBuffer(content._buffer, reader, lambda: attempt.report_early(lease))
    content.on_eof(end)
    response.connection.add_callback(end)
    return response


class _InspectedBuffer(deque[bytes]):
    """The buffer of a response body, which shows each arriving chunk to a reader."""

    def __init__(self, buffered: deque[bytes], reader: ProviderResponse, on_chunk: Callable[[], None]) -> None:
        super().__init__(buffered)
        self._reader = reader
        self._on_chunk = on_chunk

    def append(self, chunk: bytes) -> None:
        super().append(chunk)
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
