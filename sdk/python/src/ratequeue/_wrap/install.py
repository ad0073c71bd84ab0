"""Limits a whole process, by hooking the HTTP libraries that SDKs and frameworks send through.

    httpx, httpx2   Client._transport_for_url, which every request and redirect passes, whatever its transport
    aiohttp         ClientSession._request, before the session's timeout starts
    urllib3         HTTPConnectionPool.urlopen, which calls itself for each retry; requests and boto3 use it
    botocore, anthropic   the methods that sign for AWS, so that a request can be signed again after its wait

The hooks are on the classes, so they also apply to clients that already exist. RateQueue's own requests use none of these.
"""

from __future__ import annotations

import importlib
import threading
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Callable, Optional, Union

from .. import _limited
from .._core.wire import Load
from ..errors import ConfigurationError, RateQueueError
from . import routes, signing
from .patches import Patch
from .policy import Policy

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .._async.client import AsyncClient
    from .._sync.client import Client

_lock = threading.RLock()
_patches: dict[str, Patch] = {}


class Installation:
    """The URLs of one call of :func:`install`. As a context manager, it uninstalls them on exit."""

    def __init__(self, entries: Mapping[routes.Address, Policy]) -> None:
        self._entries = entries

    def uninstall(self) -> None:
        """Stops limiting these URLs, except those that a later call has replaced. Requests under way keep their leases."""
        with _lock:
            routes.table = {url: policy for url, policy in routes.table.items() if self._entries.get(url) is not policy}
            if not routes.table:
                for patch in _patches.values():
                    patch.revert()

    def __enter__(self) -> Installation:
        return self

    def __exit__(self, *_: object) -> None:
        self.uninstall()


def install(
    resources: Mapping[str, str],
    /,
    *,
    provider: Optional[str] = None,
    load: Union[Load, Callable[[Any], Load], None] = None,
    client: Union[Client, AsyncClient, None] = None,
    **options: Unpack[_limited.SharedOptions],
) -> Installation:
    """Limits every request of this process below some URLs, as :func:`wrap` does for one client.

        ratequeue.install({"https://api.openai.com": "openai/{model}"})

    ``resources``: resource names by URL prefix. The longest prefix wins, by origin and whole path segments. A later call
    replaces the entries for the same URLs. The other arguments are those of :func:`wrap`. A function for ``load`` or ``lane``
    gets a request with ``method``, ``url``, ``headers`` and ``content``.

    It covers httpx, httpx2, aiohttp and urllib3 (requests, boto3), including clients that already exist. A request takes one
    lease per resource, also through a wrapped client, whose settings then apply.

    Raises :class:`ConfigurationError` for an invalid argument, or a version of those libraries that it cannot hook.
    """
    if not isinstance(resources, Mapping) or not resources:
        raise ConfigurationError('install: expected a dict such as {"https://api.openai.com": "openai/{model}"}')
    entries = {}
    for url, resource in resources.items():
        address = routes.prefix(url)
        if address in entries:
            raise ConfigurationError(f"install: {url!r} is given twice, in different spellings")
        entries[address] = Policy("install", resource, load, provider, client, options)
        entries[address].installed = True

    # All are checked before any is applied, so that a failure changes nothing.
    checked = list(_hooks())
    with _lock:
        for patch in checked:
            _patches.setdefault(patch.name, patch).apply()
        routes.table = {**routes.table, **entries}
    return Installation(entries)


def _hooks() -> Iterator[Patch]:
    for library in filter(_imports, ("httpx", "httpx2")):
        from .._async import leased as asynchronous
        from .._sync import leased as blocking

        yield Patch(library, "Client._transport_for_url", ["url"], blocking.hook)
        yield Patch(library, "AsyncClient._transport_for_url", ["url"], asynchronous.hook)
    if _imports("aiohttp"):
        from . import aiohttp_like

        aiohttp_like.check_version()
        yield Patch("aiohttp", "ClientSession._request", ["method", "str_or_url"], aiohttp_like.hook)
    if _imports("urllib3"):
        from . import urllib3_like

        parameters = ["method", "url", "body", "headers", "retries", "redirect"]
        yield Patch("urllib3", "HTTPConnectionPool.urlopen", parameters, urllib3_like.hook)
    if _imports("requests.adapters"):
        yield Patch("requests.adapters", "HTTPAdapter.send", [], _raising_own_errors)
    if _imports("botocore.endpoint"):
        yield from _aws_hooks()


def _aws_hooks() -> Iterator[Patch]:
    yield Patch("botocore.endpoint", "Endpoint.create_request", [], signing.hook_create_request)
    send = "URLLib3Session.send"
    yield Patch("botocore.httpsession", send, ["request"], lambda each: _raising_own_errors(signing.hook_send(each)))
    if _imports("anthropic"):
        from .._async import leased as asynchronous
        from .._sync import leased as blocking

        yield Patch("anthropic", "AnthropicBedrock._prepare_request", ["request"], blocking.hook_signing)
        yield Patch("anthropic", "AsyncAnthropicBedrock._prepare_request", ["request"], asynchronous.hook_signing)


def _imports(module: str) -> bool:
    try:
        importlib.import_module(module)
    except ImportError:
        return False
    return True


def _raising_own_errors(send: Any) -> Any:
    """Undoes a library's conversion of RateQueue's errors into connection errors, which its callers would retry."""

    def unwrapping(*args: Any, **kwargs: Any) -> Any:
        try:
            return send(*args, **kwargs)
        except Exception as error:
            causes = (*error.args, getattr(error, "kwargs", {}).get("error"))
            own = next((cause for cause in causes if isinstance(cause, RateQueueError)), None)
            if own is None:
                raise
            raise own from None

    return unwrapping
