"""Connections through a forward proxy. They use httpx, which supports HTTP, HTTPS and SOCKS proxies.

Its transports are used directly, because its clients log every request.
"""

from __future__ import annotations

import contextlib
from typing import Any

import httpx

from .._core.effects import Send
from .._core.settings import Settings
from .._core.wire import DEADLINE_HEADER, NoResponse, Response
from ..errors import ConfigurationError
from . import transport
from .pool import IDLE_FOR
from .timers import in_thread


class ProxiedConnection:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._transport = httpx.HTTPTransport(**_options(settings))
        self._was_interrupted = False

    def handle_request(self, send: Send, sent: float) -> Response | NoResponse:
        try:
            with contextlib.closing(self._transport.handle_request(_request(send, self._settings))) as received:
                return Response(send.url, received.status_code, received.headers, received.read(), sent)
        except httpx.HTTPError as error:
            return _failure(send, error)
        except BaseException as error:
            self._was_interrupted = not isinstance(error, Exception)
            raise

    def close(self) -> None:
        if not self._was_interrupted:
            self._transport.close()
            return
        # A signal can interrupt httpx while it holds a lock, and close() would then block forever.
        with contextlib.suppress(RuntimeError):
            in_thread(self._transport.close)


class AsyncProxiedConnection:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._transport = httpx.AsyncHTTPTransport(**_options(settings))

    async def handle_request(self, send: Send, sent: float) -> Response | NoResponse:
        try:
            received = await self._transport.handle_async_request(_request(send, self._settings))
            try:
                return Response(send.url, received.status_code, received.headers, await received.aread(), sent)
            finally:
                await received.aclose()
        except httpx.HTTPError as error:
            return _failure(send, error)

    async def aclose(self) -> None:
        await self._transport.aclose()


def _options(settings: Settings) -> dict[str, Any]:
    """Proxy environment variables are ignored: they are meant for other hosts, and such a proxy must not see the API key."""
    return {
        "verify": settings.trust.context(),
        "limits": httpx.Limits(max_connections=None, max_keepalive_connections=None, keepalive_expiry=IDLE_FOR),
        "trust_env": False,
        "proxy": None if settings.proxy is None else httpx.Proxy(settings.proxy),
    }


def _request(send: Send, settings: Settings) -> httpx.Request:
    # The timeout of httpx cannot be cut later, so only an overload that is already known shortens it.
    seconds = send.cutoff() if send.call is not None and send.call.has_met_overload else send.timeout
    timeout = httpx.Timeout(seconds, connect=min(transport.CONNECT_TIMEOUT, seconds), pool=None)
    deadline = {} if send.call is None else {DEADLINE_HEADER: str(send.deadline_ms())}
    return httpx.Request(
        send.request.method,
        send.url + send.request.path,
        content=send.request.body,
        headers={**settings.headers, **send.request.headers, **deadline},
        extensions={"timeout": timeout.as_dict()},
    )


def _failure(send: Send, error: httpx.HTTPError) -> NoResponse:
    if isinstance(error, (httpx.LocalProtocolError, httpx.UnsupportedProtocol)):
        raise ConfigurationError(
            f"cannot send a request to {send.url}: {error}. Check base_url and api_key."
        ) from error
    unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    return transport.failure(send, error, unsent=unsent, timed_out=isinstance(error, httpx.TimeoutException))
