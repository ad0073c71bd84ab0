# Generated from _async/transport.py by generate_sync.py. Do not edit.
"""The public transport for httpx and httpx2, which holds a lease for each request."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, Optional, Union

import httpx

from .. import _limited
from .._core.wire import Load
from .._cost import Cost
from .._release_info import OnRelease
from .._wrap import httpx_like, sdk_errors
from .._wrap.policy import Policy, ResourceOf
from ..errors import ConfigurationError
from . import leased
from .client import Client

if TYPE_CHECKING:
    from typing_extensions import Unpack

LoadOfRequest = Union[Load, Callable[[httpx.Request], Load]]
"""A load, or a function of the request that returns one."""


class RateQueueTransport(httpx.BaseTransport):
    """A transport that holds a lease of ``resource`` for each request, until the response is read or closed.

    :func:`ratequeue.wrap` is simpler, and also covers a client's proxies and mounts, which bypass its ``transport``.

    ``transport``: sends the requests, so ``proxy``, ``verify``, ``http2`` and ``limits`` belong on it; the default honors the
    proxy environment variables. The other arguments are those of :func:`ratequeue.wrap`.
    """

    _takes_leases = True

    def __init__(
        self,
        resource: ResourceOf,
        load: Optional[LoadOfRequest] = None,
        *,
        transport: Optional[httpx.BaseTransport] = None,
        client: Optional[Client] = None,
        provider: Optional[str] = None,
        cost: Optional[Cost] = None,
        on_release: Optional[OnRelease] = None,
        **options: Unpack[_limited.SharedOptions],
    ) -> None:
        self._policy = Policy("RateQueueTransport", resource, load, provider, client, options, cost, on_release)
        self._transport = transport
        self._default_clients: dict[Any, Any] = {}

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_default_clients": {}}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        response: httpx.Response = leased.send(self._policy, self._inner(request), request)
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
            sdk_errors.adapt(error, request)
            raise error
        return self._transport

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()
        while self._default_clients:
            self._default_clients.popitem()[1].close()
