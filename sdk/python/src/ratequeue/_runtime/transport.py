"""Conversion to and from httpx. Its transports are used directly, because its clients log every request."""

from __future__ import annotations

import errno
import functools
import os
from typing import Callable, Optional, TypeVar

import httpx

from .._core.effects import Send
from .._core.retry import RESPONSE_TIME_MIN
from .._core.settings import Settings
from .._core.wire import NoResponse, Response
from ..errors import ConfigurationError
from .pool import IDLE_FOR

CONNECT_TIMEOUT = 2.0
T = TypeVar("T")

# Advice for TLS errors, by a substring of OpenSSL's message.
_TLS_ADVICE = {
    "certificate has expired": "Renew the node's certificate",
    "Hostname mismatch": "Use a name that is in the node's certificate",
    "IP address mismatch": "Use an address that is in the node's certificate",
    "CERTIFICATE_VERIFY_FAILED": "Pass the cluster's ca.crt as ca, or set RATEQUEUE_CA",
    "WRONG_VERSION_NUMBER": "The node does not use TLS: use an http:// URL",
}


def warm_up(settings: Settings) -> None:
    """Loads the certificates and httpx's lazy imports on first use, which takes tenths of a second."""
    if not settings.trust.loaded:
        settings.trust.context()
    _import_httpcore()


@functools.cache
def _import_httpcore() -> None:
    httpx.HTTPTransport(verify=False, trust_env=False).close()


def connection(settings: Settings, make: Callable[..., T]) -> T:
    """Creates a transport for one connection.

    Proxy environment variables are ignored: they are meant for other hosts, and such a proxy must not see the API key.
    """
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=None, keepalive_expiry=IDLE_FOR)
    proxy = None if settings.proxy is None else httpx.Proxy(settings.proxy)
    return make(verify=settings.trust.context(), limits=limits, trust_env=False, proxy=proxy)


def request(send: Send, settings: Settings, waited: float) -> httpx.Request:
    """Builds the request. ``waited`` is the part of its timeout that was spent waiting for a connection."""
    timeout = max(send.timeout - waited, min(send.timeout, RESPONSE_TIME_MIN))
    return httpx.Request(
        send.request.method,
        send.url + send.request.path,
        content=send.request.body,
        headers={**settings.headers, **send.request.headers},
        extensions={"timeout": httpx.Timeout(timeout, connect=min(CONNECT_TIMEOUT, timeout), pool=None).as_dict()},
    )


def response(send: Send, received: httpx.Response, content: bytes, sent: float) -> Response:
    return Response(send.url, received.status_code, received.headers, content, sent)


def failure(send: Send, error: httpx.HTTPError) -> NoResponse:
    if isinstance(error, (httpx.LocalProtocolError, httpx.UnsupportedProtocol)):
        raise ConfigurationError(
            f"cannot send a request to {send.url}: {error}. Check base_url and api_key."
        ) from error
    unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    timed_out = isinstance(error, httpx.TimeoutException)
    reason = str(error) or type(error).__name__
    advice = next((advice for sign, advice in _TLS_ADVICE.items() if sign in reason), None)
    if advice is not None:
        return NoResponse(send.url, f"{reason}. {advice}", unsent, timed_out, tls_failed=True)
    return NoResponse(send.url, _os_error(error) or reason, unsent, timed_out)


def all_busy(send: Send) -> NoResponse:
    """Returns the failure of a request that timed out while it waited for a connection."""
    return NoResponse(send.url, "all connections to it are busy", unsent=True, timed_out=True)


def _os_error(error: Optional[BaseException]) -> Optional[str]:
    """Finds the cause behind anyio's "All connection attempts failed"."""
    for _ in range(8):
        if error is None:
            break
        if isinstance(error, OSError) and error.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.EMFILE):
            return os.strerror(error.errno)
        error = error.__cause__ or error.__context__
    return None
