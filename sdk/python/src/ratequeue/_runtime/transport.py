"""The parts of a connection that do not depend on how it does I/O: its choice, its TLS context and its errors.

A connection serves one request at a time, and connects or reconnects when it needs to. After a failure or an exception its
owner must close it. :mod:`.sockets` and :mod:`.streams` connect to a node directly, and :mod:`.proxied` through a proxy.
"""

from __future__ import annotations

import errno
import functools
import os
import select
import ssl
from typing import Callable, Optional, Protocol

from .._core.effects import Send
from .._core.settings import Settings
from .._core.wire import NoResponse, Response

CONNECT_TIMEOUT = 2.0

# Advice for TLS errors, by a substring of OpenSSL's message.
_TLS_ADVICE = {
    "certificate has expired": "Renew the node's certificate",
    "Hostname mismatch": "Use a name that is in the node's certificate",
    "IP address mismatch": "Use an address that is in the node's certificate",
    "CERTIFICATE_VERIFY_FAILED": "Pass the cluster's ca.crt as ca, or set RATEQUEUE_CA",
    "WRONG_VERSION_NUMBER": "The node does not use TLS: use an http:// URL",
}


class Connection(Protocol):
    def handle_request(self, send: Send, sent: float) -> Response | NoResponse: ...
    def close(self) -> None: ...


class AsyncConnection(Protocol):
    async def handle_request(self, send: Send, sent: float) -> Response | NoResponse: ...
    async def aclose(self) -> None: ...


def warm_up(settings: Settings) -> None:
    """Loads the certificates and the lazy imports on first use, which can take tenths of a second."""
    uses_proxy = settings.proxy is not None
    if uses_proxy:
        _import_httpcore()
    if not settings.trust.loaded and (uses_proxy or settings.uses_tls):
        settings.trust.context()


@functools.cache
def _import_httpcore() -> None:
    import httpx

    httpx.HTTPTransport(verify=False, trust_env=False).close()


def tls_context(settings: Settings) -> ssl.SSLContext:
    context = settings.trust.context()
    # The application may share its context with an HTTP/2 client, and a node would accept that protocol.
    context.set_alpn_protocols(["http/1.1"])
    return context


def readability(descriptor: int) -> Callable[[], object]:
    """Returns a function that checks a socket for input. On an idle connection, input means that the peer has closed it."""
    if not hasattr(select, "poll"):
        return lambda: select.select([descriptor], [], [], 0)[0]
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return functools.partial(poll.poll, 0)


def failure(send: Send, error: Exception, *, unsent: bool, timed_out: bool) -> NoResponse:
    reason = "timed out" if timed_out else str(error) or type(error).__name__
    advice = next((advice for sign, advice in _TLS_ADVICE.items() if sign in reason), None)
    if advice is not None:
        return NoResponse(send.url, f"{reason}. {advice}", unsent, timed_out, tls_failed=True)
    return NoResponse(send.url, _os_error(error) or reason, unsent, timed_out)


def all_busy(send: Send) -> NoResponse:
    """Returns the failure of a request that waited for its turn until it was overdue, or the node had fallen silent."""
    return NoResponse(send.url, "all connections to it are busy", unsent=True, timed_out=True)


def _os_error(error: Optional[BaseException]) -> Optional[str]:
    """Finds the cause behind messages such as "Connect call failed" and "All connection attempts failed"."""
    for _ in range(8):
        if error is None:
            break
        if isinstance(error, OSError) and error.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.EMFILE):
            return os.strerror(error.errno)
        error = error.__cause__ or error.__context__
    return None
