"""Limits a whole process, by hooking the HTTP libraries that SDKs and frameworks send through.

    httpx, httpx2   Client._transport_for_url, which every request and redirect passes, whatever its transport
    aiohttp         ClientSession._request, before the session's timeout starts
    urllib3         HTTPConnectionPool.urlopen, which calls itself for each retry; requests and boto3 use it
    botocore, aiobotocore, anthropic   the methods that sign for AWS, so that a request can be signed again after its wait
    requests, botocore, google-genai, azure-core   the methods that would retry RateQueue's errors, or report them as their own

The hooks are on the classes, so they also apply to clients that already exist. RateQueue's own requests use none of these.
The large packages are hooked only once the application imports them. A thread can use a package before its import has ended,
and another finder can hide that import, so the HTTP libraries of the providers' SDKs are imported at once.
"""

from __future__ import annotations

import importlib
import sys
import threading
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Callable, Optional, Union

from .. import _limited
from .._core.wire import Load
from .._cost import Cost
from .._providers.addresses import Address
from .._release_info import OnRelease
from ..errors import ConfigurationError
from . import routes, signing, unwrapping
from .imports import ImportWatch, wait_for_import
from .patches import Patch
from .policy import Policy, ResourceOf

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .._async.client import AsyncClient
    from .._sync.client import Client

_GENAI, _AZURE = "google.genai._api_client", "azure.core.pipeline.transport._aiohttp"
_EAGER = ("httpx", "httpx2", "urllib3")
_LAZY = ("aiohttp", "requests.adapters", "botocore.endpoint", "aiobotocore.endpoint", "anthropic", _GENAI, _AZURE)
_lock = threading.RLock()
_patches: dict[object, Patch] = {}


class Installation:
    """The URLs of one call of :func:`install`. As a context manager, it uninstalls them on exit."""

    def __init__(self, entries: routes.Table) -> None:
        self._entries = entries

    def uninstall(self) -> None:
        """Stops limiting these URLs, except those that a later call has replaced. Requests under way keep their leases."""
        with _lock:
            routes.table = {url: entry for url, entry in routes.table.items() if self._entries.get(url) is not entry}
            if not routes.table:
                _watch.stop()
                for patch in _patches.values():
                    patch.revert()

    def __enter__(self) -> Installation:
        return self

    def __exit__(self, *_: object) -> None:
        self.uninstall()


def install(
    resources: Mapping[str, Optional[ResourceOf]],
    /,
    *,
    provider: Optional[str] = None,
    load: Union[Load, Callable[[Any], Load], None] = None,
    client: Union[Client, AsyncClient, None] = None,
    cost: Optional[Cost] = None,
    on_release: Optional[OnRelease] = None,
    **options: Unpack[_limited.SharedOptions],
) -> Installation:
    """Limits every request of this process below some URLs, as :func:`wrap` does for one client.

        ratequeue.install({"https://api.openai.com": "openai/{model}"})

    ``resources``: a resource name or a function, as for :func:`wrap`, by URL prefix. None exempts a prefix. The longest prefix
    wins, by origin and whole path segments. A later call replaces the entries for the same URLs. The other arguments are those
    of :func:`wrap`. A function gets a request with ``method``, ``url``, ``headers`` and ``content``.

    An entry for a provider's global host also covers its regional hosts, and the base URL in its SDK's environment variable,
    such as ``OPENAI_BASE_URL``, unless those have an entry of their own.

    It covers httpx, httpx2, aiohttp and urllib3 (requests, boto3), including clients that already exist. A request takes one
    lease per resource, also through a wrapped client, whose settings then apply.

    Raises :class:`ConfigurationError` for an invalid argument, or a version of those libraries that it cannot hook. For a
    library that is imported later, the import raises it.
    """
    if not isinstance(resources, Mapping) or not resources:
        raise ConfigurationError('install: expected a dict such as {"https://api.openai.com": "openai/{model}"}')
    entries: dict[Address, Union[Policy, routes.Exemption]] = {}
    for url, resource in resources.items():
        address = routes.prefix(url)
        if address in entries:
            raise ConfigurationError(f"install: {url!r} is given twice, in different spellings")
        if resource is None:
            entries[address] = routes.Exemption()
        else:
            entries[address] = policy = Policy("install", resource, load, provider, client, options, cost, on_release)
            policy.installed = True

    # All are checked before any is applied, so that a failure changes nothing.
    modules = [*_EAGER, *(name for name in _LAZY if name in sys.modules)]
    checked = [patch for name in filter(_imports, modules) for patch in _hooks(name)]
    with _lock:
        _apply(checked)
        routes.table = {**routes.table, **entries}
        _watch.start()
    # Another thread may have imported one meanwhile.
    for name in _LAZY:
        wait_for_import(name)
        if name not in modules and name in sys.modules and _imports(name):
            _on_import(name)
    return Installation(entries)


def _apply(patches: list[Patch]) -> None:
    for patch in patches:
        _patches.setdefault(patch.key, patch).apply()


def _on_import(module: str) -> None:
    # Outside the lock, because it imports.
    checked = list(_hooks(module))
    with _lock:
        if routes.table:
            _apply(checked)


_watch = ImportWatch(_LAZY, _on_import)


def _hooks(module: str) -> Iterator[Patch]:
    from .._async import leased as asynchronous
    from .._sync import leased as blocking

    if module in ("httpx", "httpx2"):
        yield Patch(module, "Client._transport_for_url", ["url"], blocking.hook)
        yield Patch(module, "AsyncClient._transport_for_url", ["url"], asynchronous.hook)
    elif module == "aiohttp":
        from . import aiohttp_like

        aiohttp_like.check_version()
        yield Patch(module, "ClientSession._request", ["method", "str_or_url"], aiohttp_like.hook)
        yield Patch(module, "ClientSession._prepare_headers", ["headers"], aiohttp_like.hook_headers)
    elif module == "urllib3":
        from . import urllib3_like

        yield Patch(module, "HTTPConnectionPool.urlopen", urllib3_like.PARAMETERS, urllib3_like.hook)
    elif module == "requests.adapters":
        yield Patch(module, "HTTPAdapter.send", [], unwrapping.hook_send)
    elif module == "botocore.endpoint":
        yield Patch(module, "Endpoint.create_request", [], signing.hook_create_request)
        yield Patch("botocore.httpsession", "URLLib3Session.send", ["request"], _hook_botocore)
    # The requests of the others are limited in any case, so a version without the classes is no error.
    elif module == "aiobotocore.endpoint" and "aiobotocore.httpsession" in sys.modules:
        yield Patch(module, "AioEndpoint.create_request", [], signing.hook_async_create_request)
        yield Patch("aiobotocore.httpsession", "AIOHTTPSession.send", ["request"], _hook_aiobotocore)
    elif module == "anthropic" and hasattr(sys.modules[module], "AnthropicBedrock"):
        yield Patch(module, "AnthropicBedrock._prepare_request", ["request"], blocking.hook_signing)
        yield Patch(module, "AsyncAnthropicBedrock._prepare_request", ["request"], asynchronous.hook_signing)
    elif module == _GENAI and hasattr(getattr(sys.modules[module], "BaseApiClient", None), "_async_request_once"):
        yield Patch(module, "BaseApiClient._request_once", [], unwrapping.hook_attempt)
        yield Patch(module, "BaseApiClient._request", [], unwrapping.hook_send)
        yield Patch(module, "BaseApiClient._async_request_once", [], unwrapping.hook_async_attempt)
        yield Patch(module, "BaseApiClient._async_request", [], unwrapping.hook_async_send)
    elif module == _AZURE and hasattr(sys.modules[module], "AioHttpTransport"):
        yield Patch(module, "AioHttpTransport.send", [], unwrapping.hook_async_send)


def _imports(module: str) -> bool:
    try:
        importlib.import_module(module)
    except ImportError:
        return False
    return True


def _hook_botocore(send: Any) -> Any:
    def sending(session: Any, request: Any) -> Any:
        with unwrapping.own_errors(), signing.sending(request):
            return send(session, request)

    return sending


def _hook_aiobotocore(send: Any) -> Any:
    async def sending(session: Any, request: Any) -> Any:
        with unwrapping.own_errors(), signing.sending(request):
            return await send(session, request)

    return sending
