"""Use of httpx: options, requests, answers and errors. Its transports are used without its clients, which log each request."""

from __future__ import annotations

import functools
from typing import Callable, TypeVar

import httpx

from .._core.retry import Send
from .._core.settings import Settings
from .._core.wire import NoResponse, Response
from ..errors import ConfigurationError
from .pool import IDLE_FOR

CONNECT_TIMEOUT = 2.0
T = TypeVar("T")

# What to do about an error of TLS, by what OpenSSL says.
_ADVICE = {
    "certificate has expired": "The node's certificate has to be renewed",
    "Hostname mismatch": "Use a name that is in the node's certificate",
    "IP address mismatch": "Use an address that is in the node's certificate",
    "CERTIFICATE_VERIFY_FAILED": "Give the cluster's ca.crt as ca, or set RATEQUEUE_CA",
    "WRONG_VERSION_NUMBER": "The node does not speak TLS: give an http:// URL",
}


def load(settings: Settings) -> None:
    """Loads what the first connection needs, which takes tenths of a second: certificates, and what httpx imports late."""
    _ = settings.tls
    _import()


@functools.cache
def _import() -> None:
    httpx.HTTPTransport(verify=False, trust_env=False).close()


def transport(settings: Settings, make: Callable[..., T]) -> T:
    """Makes a connection (see :mod:`ratequeue._connections`). The proxies of the environment are not used: they are meant for
    other hosts, and must not see the API key."""
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=None, keepalive_expiry=IDLE_FOR)
    proxy = None if settings.proxy is None else httpx.Proxy(settings.proxy)
    return make(verify=settings.tls, limits=limits, trust_env=False, proxy=proxy)


def request(send: Send, settings: Settings) -> httpx.Request:
    connect = min(CONNECT_TIMEOUT, send.timeout)
    return httpx.Request(
        send.call.method,
        send.url + send.call.path,
        content=send.call.body,
        headers={**settings.headers, **send.call.headers},
        extensions={"timeout": httpx.Timeout(send.timeout, connect=connect, pool=None).as_dict()},
    )


def answer(send: Send, response: httpx.Response, content: bytes, sent: float) -> Response:
    return Response(send.url, response.status_code, response.headers, content, sent)


def no_answer(send: Send, error: httpx.HTTPError) -> NoResponse:
    if isinstance(error, (httpx.LocalProtocolError, httpx.UnsupportedProtocol)):
        raise ConfigurationError(f"{send.url} cannot be asked: {error}. Check base_url and api_key.") from error
    unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    late = isinstance(error, httpx.TimeoutException)
    said = str(error) or type(error).__name__
    advice = next((advice for sign, advice in _ADVICE.items() if sign in said), None)
    return NoResponse(send.url, f"{said}. {advice}" if advice else said, unsent, late, unsecured=advice is not None)
