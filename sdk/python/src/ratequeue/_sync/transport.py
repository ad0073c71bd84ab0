# Generated from _async/transport.py by generate_sync.py. Do not edit.
"""Transports for httpx and httpx2 that hold a lease for each request."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Callable, Optional, Union

import httpx

from .. import _limited
from .._core.wire import Load
from .._providers.exchange import Ending
from .._wrap import context, httpx_like
from .._wrap.policy import ERROR_BODY_MAX, Attempt, Policy
from ..errors import ConfigurationError, RateQueueError
from . import attempts
from .client import Client
from .functions import shared
from .lease import Lease

if TYPE_CHECKING:
    from typing_extensions import Unpack

LoadOfRequest = Union[Load, Callable[[httpx.Request], Load]]
"""A load, or a function of the request that returns one."""


class _LeasedStream:
    """A response body that is inspected as it passes through, and releases its lease when it ends."""

    def __init__(self, stream: Any, tee: httpx_like.Tee, attempt: Attempt, lease: Lease) -> None:
        self._stream = stream
        self._tee = tee
        self._attempt = attempt
        self._lease = lease
        self._unread = True

    def __iter__(self) -> Iterator[bytes]:
        self._unread = False
        try:
            for part in self._stream:
                self._tee.feed(part)
                self._attempt.report_early(self._lease)
                yield part
        except Exception:
            self._release("broken")
            raise
        self._release("eof")

    def close(self) -> None:
        try:
            try:
                self._read_discarded_error()
            finally:
                self._stream.close()
        finally:
            self._release("closed")

    def _read_discarded_error(self) -> None:
        """Reads an error that an SDK closes unread before a retry: only its body shows whether to pause."""
        response = self._attempt.exchange.response
        if not (self._unread and response is not None and response.needs_error_body):
            return
        self._unread = False
        size = 0
        with contextlib.suppress(Exception):
            for part in self._stream:
                self._tee.feed(part)
                size += len(part)
                if size > ERROR_BODY_MAX:
                    break

    def _release(self, ending: Ending) -> None:
        self._attempt.finish(self._lease, ending)
        self._lease._release(wait=False)


def _send(policy: Policy, transport: Any, request: Any) -> Any:
    if policy.pooled and (handed := context.handed.get()):
        planned, granted = handed.pop()
        return _exchange(policy.client(Client, shared), planned, granted, transport, request)
    try:
        attempt = httpx_like.attempt(policy, request)
        lease = None if attempt is None else attempts.acquire(policy.client(Client, shared), attempt)
    except RateQueueError as error:
        httpx_like.prevent_sdk_retry(error, policy, request)
        raise
    if attempt is None or lease is None:
        return transport.handle_request(request)
    return _exchange(policy.client(Client, shared), attempt, lease, transport, request)


def _exchange(client: Client, attempt: Attempt, lease: Lease, transport: Any, request: Any) -> Any:
    """Sends a request under a lease, which is released when the response ends."""
    response = None
    try:
        response = transport.handle_request(request)
        reader = attempts.receive(client, attempt, lease, response.status_code, response.headers)
        if not response.is_closed:
            stream = httpx_like.subclass(_LeasedStream, httpx_like.library(request).SyncByteStream)
            response.stream = stream(response.stream, httpx_like.Tee(response, reader), attempt, lease)
            return response
        # The transport has already read the body, as caches and mock transports do.
        reader.feed(response.content)
    except BaseException as error:
        attempt.finish(lease, httpx_like.ending(error, request))
        lease._release(wait=False)
        if response is not None:
            response.close()
        raise
    attempt.finish(lease, "eof")
    lease._release(wait=False)
    return response


class LeasedTransport:
    """Limits one transport of a wrapped client."""

    def __init__(self, policy: Policy, transport: Any) -> None:
        self._policy = policy
        self._transport = transport

    def handle_request(self, request: Any) -> Any:
        return _send(self._policy, self._transport, request)

    def close(self) -> None:
        self._transport.close()


class RateQueueTransport(httpx.BaseTransport):
    """A transport that holds a lease of ``resource`` for each request, until the response is read or closed.

    :func:`ratequeue.wrap` is simpler, and also covers a client's proxies and mounts, which bypass its ``transport``.

    ``load``: a load, a function of the request that returns one, or None to estimate it. With any load but 1, token usage
    in responses is reported. ``transport``: sends the requests, so ``proxy``, ``verify``, ``http2`` and ``limits`` belong on
    it; the default honors the proxy environment variables. The other arguments are those of :func:`ratequeue.wrap`.
    """

    def __init__(
        self,
        resource: str,
        load: Optional[LoadOfRequest] = 1,
        *,
        transport: Optional[httpx.BaseTransport] = None,
        client: Optional[Client] = None,
        provider: Optional[str] = None,
        **options: Unpack[_limited.SharedOptions],
    ) -> None:
        self._policy = Policy("RateQueueTransport", resource, load, provider, client, options)
        self._transport = transport
        self._default_clients: dict[Any, Any] = {}

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_default_clients": {}}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        response: httpx.Response = _send(self._policy, self._inner(request), request)
        return response

    def _inner(self, request: Any) -> Any:
        library = httpx_like.library(request)
        if library is None:
            raise ConfigurationError(f"the request is a {type(request).__name__}: expected one of httpx or httpx2")
        if self._transport is None:
            # Only a client, not a transport, selects a proxy from the environment.
            default = self._default_clients.get(library) or self._default_clients.setdefault(library, library.Client())
            return default._transport_for_url(request.url)
        if httpx_like.library(self._transport) not in (library, None):
            error = ConfigurationError(
                f"the client uses {library.__name__}, but transport= does not: use ratequeue.wrap"
            )
            httpx_like.prevent_sdk_retry(error, self._policy, request)
            raise error
        return self._transport

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()
        while self._default_clients:
            self._default_clients.popitem()[1].close()
