# Generated from _async/client.py by generate_sync.py. Do not edit.
"""The client of a cluster."""

from __future__ import annotations

import copy
import functools
from collections.abc import Iterator, Mapping
from datetime import date
from typing import TYPE_CHECKING, Any, Callable, Literal, Optional, Union

from .. import _limited, _twins
from .._acquire import reraise, return_none
from .._core import admin, responses
from .._core.admin import Resource
from .._core.durations import Duration
from .._core.flows import resources
from .._core.names import Id
from .._core.report import UsageReport
from .._core.resource import Amount, InheritingSettings, ResourceChanges, ResourceSettings
from .._core.settings import RETRY_TIMEOUT, TRY_RETRY_TIMEOUT, CaFile, OnUnavailable, OnWait, Settings, Urls, settings
from .._core.state import Core
from .._core.wire import Load, Request, Response, Target, check_name
from .._limited import LoadOf
from .._runtime.threads import SyncRunners
from .decorator import F, holding
from .lease import Acquire, Lease

if TYPE_CHECKING:
    from typing_extensions import Unpack


class Resources:
    """Manages resources. Definitions and results have the JSON shape of the HTTP API.

    :meth:`put`, :meth:`patch` and :meth:`delete` take these arguments:

    ``dry_run``: returns the result or raises the error of the change, without making it.
    ``discard_usage``: allows a change that drops spend, the usage of a window of a day or more, or an instance's pause.
    Without it, such a change raises :class:`Conflict` with the code ``"usage-would-be-lost"``.

    Every method can also raise :class:`Unavailable` and :class:`AuthError`.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    def put(
        self,
        name: str,
        resource: Union[ResourceSettings, InheritingSettings],
        *,
        if_version: Optional[int] = None,
        create_only: bool = False,
        replace: bool = False,
        dry_run: bool = False,
        discard_usage: bool = False,
    ) -> Resource:
        """Creates or changes a resource (see :class:`ratequeue.ResourceSettings`), and returns it.

        ``limits`` is complete. An omitted ``plan``, ``budgets``, ``shadow_budgets``, ``prices``, ``lanes``, ``usage_days`` or
        ``regional_copies`` stays as it is, and an empty value such as ``[]`` removes it. With ``replace``, every omitted field
        but ``plan`` follows the template or has its default. A result of :meth:`get` keeps its inheritance, except for the
        values that you have edited.

        ``if_version`` requires that version, and ``create_only`` requires that the resource does not exist. Raises
        :class:`Conflict` if the condition fails or the resource is in another region, and :class:`ConfigurationError`.
        """
        flags = {"replace": replace, "dry_run": dry_run, "discard_usage": discard_usage}
        return self._change(admin.RESOURCES.put(name, resource, if_version, create_only, flags), dry_run)

    def get(self, name: str) -> Resource:
        """Returns the effective definition of a resource. Raises :class:`NotFound`.

        ``own`` lists the paths of the fields that it sets itself. The others come from its ``plan``, or from the template in
        ``follows`` or, for an instance, in ``template``. ``uncapped_waits`` is True if ``queue.max_wait_ms`` is unset.
        """
        return self._client._read(admin.RESOURCES.get(name))

    def patch(
        self,
        name: str,
        changes: ResourceChanges,
        *,
        if_version: Optional[int] = None,
        dry_run: bool = False,
        discard_usage: bool = False,
    ) -> Resource:
        """Applies a JSON merge patch, in which None removes a field, and returns the resource.

        The fields that it does not name go on following the plan or template. Raises :class:`NotFound` and the errors of
        :meth:`put`.
        """
        flags = {"dry_run": dry_run, "discard_usage": discard_usage}
        return self._change(admin.RESOURCES.patch(name, changes, if_version, flags), dry_run)

    def delete(self, name: str, *, dry_run: bool = False, discard_usage: bool = False) -> None:
        """Deletes a resource and its leases, and fails its waiters. An override returns to its template instead.

        Raises :class:`NotFound` and :class:`Conflict`.
        """
        self._client._read(admin.RESOURCES.delete(name, dry_run=dry_run, discard_usage=discard_usage))
        if not dry_run:
            self._client._core.known.forget(name)

    def pause(self, name: str, duration: Optional[Duration] = None, *, reason: Optional[str] = None) -> Resource:
        """Stops all grants for ``duration`` seconds, or until :meth:`resume`, and returns the resource.

        Waiters stay in the queue, and held leases are unaffected. Raises :class:`NotFound`.
        """
        return self._client._read(admin.pause(name, duration, reason))

    def resume(self, name: str) -> Resource:
        """Ends a pause, resets the pace and the debits from ``observed``, and returns the resource. Raises :class:`NotFound`."""
        return self._client._read(admin.resume(name))

    def usage(self, name: str, *, lane: Optional[Id] = None) -> dict[str, Any]:
        """Returns the usage of each of the ``limits``. With a lane, ``["lane"]`` has that of its ``max`` and ``reserve``.

        Also works for a lane or an instance that is not in use. ``stale`` is True if a region that cannot reach a global budget
        has responded from its copy. Raises :class:`NotFound`.
        """
        return self._client._read(admin.usage(name, lane))

    def set_usage(self, name: str, used: Mapping[str, Amount], *, lane: Optional[Id] = None) -> dict[str, Any]:
        """Replaces the usage of rate limits, or of the ceilings of ``lane``, and returns the new :meth:`usage`.

        Write spend as currency, such as ``"2.50"``. Raises :class:`NotFound` and :class:`ConfigurationError`.
        """
        return self._client._read(admin.set_usage(name, used, lane))

    def list(self, *, prefix: Optional[str] = None, template: Optional[str] = None) -> Iterator[Resource]:
        """Iterates over the resources in name order, fetching pages as needed.

        ``prefix`` selects the names that start with it, and ``template`` the instances of that template.
        """
        return self._client._pages(functools.partial(admin.RESOURCES.page, prefix=prefix, template=template))

    def _change(self, request: Request, dry_run: bool) -> Resource:
        response = self._client._send(request)
        # The local fallback and wrapped clients act on the cached definition.
        return responses.view(response) if dry_run else self._client._cached(response)


class Templates:
    """Manages templates. The first acquire of a name that matches a template creates a resource from it, an *instance*.

    A template without ``match`` is a *plan*, which applies to the resources that name it as their ``plan``. ``dry_run`` and
    ``discard_usage`` are as in :class:`Resources`.

    Every method can also raise :class:`Unavailable` and :class:`AuthError`.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    def put(
        self,
        name: str,
        template: Union[ResourceSettings, InheritingSettings],
        *,
        match: Optional[str] = None,
        if_version: Optional[int] = None,
        create_only: bool = False,
        replace: bool = False,
        dry_run: bool = False,
        discard_usage: bool = False,
    ) -> Resource:
        """Creates or changes a template, and returns it. The resources that follow it change at once and keep their usage.

        ``match`` is a prefix and ``*``, such as ``"user:*"``. It may instead be a field of ``template``, and a plan has none.
        The other arguments and the errors are those of :meth:`Resources.put`.
        """
        body = template if match is None else {**template, "match": match}
        flags = {"replace": replace, "dry_run": dry_run, "discard_usage": discard_usage}
        return self._view(admin.TEMPLATES.put(name, body, if_version, create_only, flags))

    def get(self, name: str) -> Resource:
        """Returns a template, with the number of its ``instances`` and of the members of its plan. Raises :class:`NotFound`."""
        return self._view(admin.TEMPLATES.get(name))

    def patch(
        self,
        name: str,
        changes: ResourceChanges,
        *,
        if_version: Optional[int] = None,
        dry_run: bool = False,
        discard_usage: bool = False,
    ) -> Resource:
        """Applies a JSON merge patch, and returns the template. Raises :class:`NotFound` and the errors of :meth:`put`."""
        flags = {"dry_run": dry_run, "discard_usage": discard_usage}
        return self._view(admin.TEMPLATES.patch(name, changes, if_version, flags))

    def delete(self, name: str, *, force: bool = False, dry_run: bool = False, discard_usage: bool = False) -> None:
        """Deletes a template and its instances, unless an enclosing template takes them over.

        The definitions that followed it keep their settings. Raises :class:`NotFound`, and without ``force``
        :class:`Conflict` if an instance has a lease.
        """
        self._view(admin.TEMPLATES.delete(name, force=force, dry_run=dry_run, discard_usage=discard_usage))

    def stats(self, name: str, min_utilization: Optional[float] = None) -> dict[str, Any]:
        """Returns the usage of a template's instances, with the complete lists ``fullest`` and ``paused``.

        An entry has the ``name`` of an instance, and the ``used``, ``capacity`` and ``utilization`` of its fullest ``limit``.
        ``min_utilization``, such as 0.8 for 80 %, filters ``fullest``. The figures can be 10 s old. Raises :class:`NotFound`.
        """
        pages = [self._view(admin.template_stats(name, min_utilization, None))]
        while cursor := pages[-1].get("next_cursor"):
            pages.append(self._view(admin.template_stats(name, min_utilization, cursor)))
        return admin.joined_stats(pages)

    def list(self) -> Iterator[Resource]:
        """Iterates over all templates in name order, fetching pages as needed."""
        return self._client._pages(admin.TEMPLATES.page)

    def _view(self, request: Request) -> Resource:
        # Not cached: a resource may have the same name.
        return responses.view(self._client._send(request))


class Client:
    """A client of one cluster. Close it, or use it as a context manager.

    A client can be used across threads, forks and event loops. Pickling or copying it creates a new client with the same
    settings; a literal API key is part of the pickle.

    ``base_url``: the node URLs, as a list or comma-separated. Default: ``RATEQUEUE_URL``, else ``127.0.0.1:7600``. The default
    scheme is https if a CA is configured, and otherwise http. With ``off``, the client grants everything at once without a
    node, and a call that manages or reads the cluster raises :class:`ConfigurationError`.
    ``api_key``: the key, or ``@path`` of a file that is read again when the key is rejected. Default: ``RATEQUEUE_API_KEY``.
    ``retry_timeout``: seconds for which a request is retried while the cluster is unavailable (default 20).
    ``on_unavailable``: the default for :func:`ratequeue.acquire`.
    ``ca``: a PEM file with the cluster's CA. Default: ``RATEQUEUE_CA``, else the certificates that httpx trusts.
    ``verify``: an alternative to ``ca``, as in httpx.
    ``tracer``: an OpenTelemetry tracer. Default: that of the program's tracer provider, if it has one; see :mod:`ratequeue.otel`.
    ``proxy``: the URL of a proxy for requests to the nodes. Proxy environment variables are ignored.
    ``background_release``: ``with`` statements, decorators and wrapped clients do not wait for the release of successful work.
    A process that is killed or frozen right afterwards is billed its reservation, unless it calls :func:`ratequeue.flush`.
    Default: ``RATEQUEUE_BACKGROUND_RELEASE``, else off.

    Raises :class:`ConfigurationError`.
    """

    _twin: Any

    def __init__(
        self,
        base_url: Urls = None,
        *,
        api_key: Optional[str] = None,
        retry_timeout: Optional[Duration] = RETRY_TIMEOUT,
        on_unavailable: OnUnavailable = "deny",
        verify: Any = True,
        tracer: Any = None,
        proxy: Optional[str] = None,
        ca: CaFile = None,
        background_release: Optional[bool] = None,
    ) -> None:
        retry_timeout = RETRY_TIMEOUT if retry_timeout is None else retry_timeout
        self._setup(
            settings(base_url, api_key, retry_timeout, on_unavailable, verify, tracer, proxy, ca, background_release)
        )

    def acquire(
        self,
        resource: Target,
        load: Load = 1,
        *,
        timeout: Optional[Duration] = None,
        priority: Optional[int] = None,
        lane: Optional[Id] = None,
        ttl: Optional[Duration] = None,
        idempotency_key: Optional[str] = None,
        on_unavailable: Optional[OnUnavailable] = None,
        metadata: Optional[Mapping[str, str]] = None,
        on_wait: Optional[OnWait] = None,
        retry_timeout: Optional[Duration] = None,
    ) -> Acquire[Lease]:
        """Acquires a lease for the duration of a block. See :func:`ratequeue.acquire`."""
        return Acquire(
            lambda: self._runners,
            reraise,
            resource,
            load,
            timeout,
            priority,
            ttl,
            idempotency_key,
            on_unavailable,
            metadata,
            on_wait,
            retry_timeout,
            lane,
        )

    def try_acquire(
        self,
        resource: Target,
        load: Load = 1,
        *,
        priority: Optional[int] = None,
        lane: Optional[Id] = None,
        ttl: Optional[Duration] = None,
        idempotency_key: Optional[str] = None,
        on_unavailable: Optional[OnUnavailable] = None,
        metadata: Optional[Mapping[str, str]] = None,
        retry_timeout: Optional[Duration] = TRY_RETRY_TIMEOUT,
    ) -> Acquire[Optional[Lease]]:
        """Acquires without waiting. See :func:`ratequeue.try_acquire`."""
        return Acquire(
            lambda: self._runners,
            return_none,
            resource,
            load,
            0,
            priority,
            ttl,
            idempotency_key,
            on_unavailable,
            metadata,
            None,
            TRY_RETRY_TIMEOUT if retry_timeout is None else retry_timeout,
            lane,
        )

    def limited(self, resource: Target, load: LoadOf = 1, **options: Unpack[_limited.Options]) -> Callable[[F], F]:
        """Returns a decorator that holds a lease around each call. See :func:`ratequeue.limited`."""
        given = _limited.checked("limited()", options, shared=False)
        return holding(self.acquire, resource, load, given)

    @property
    def resources(self) -> Resources:
        """The methods that manage resources."""
        return Resources(self)

    @property
    def templates(self) -> Templates:
        """The methods that manage templates."""
        return Templates(self)

    def stats(self, resource: str) -> dict[str, Any]:
        """Returns the statistics of a resource: ``queue_depth``, ``held``, ``limits``, ``lanes``, ``throughput``, ...

        With fast grants they include ``blocks``, ``reserved`` for each limit, and ``throughput["fast_per_s"]``. During a
        provider's outage, ``outage_ms`` is its length so far. They come from the node that responds, and may be stale. Raises
        :class:`NotFound`.
        """
        return self._read(admin.stats(resource))

    def limits(self, resource: str) -> Optional[Mapping[str, Mapping[str, Any]]]:
        """Returns the limits of a resource by name, or None if they cannot be read. Treat the result as read-only.

        Works with an acquire-only key. The result is cached and refreshed in the background about once a minute, so only the
        first call waits for the server, for at most a second.
        """
        runner = self._runners.current()
        return runner.run(resources.limits(self._core, check_name(resource)))

    def leases(
        self, resource: str, state: Optional[Literal["held", "waiting"]] = None, *, lane: Optional[Id] = None
    ) -> Iterator[dict[str, Any]]:
        """Iterates over the held leases of a resource and then its queue, or only over those in ``state`` and ``lane``.

        Each has ``id``, ``state``, ``load``, ``priority``, ... They come from the node that responds, and may be stale. Raises
        :class:`NotFound`.
        """
        return self._pages(functools.partial(admin.leases, resource, state, lane=lane))

    def daily_usage(
        self,
        *,
        prefix: Optional[str] = None,
        lane: Optional[Id] = None,
        start: Union[date, str, None] = None,
        end: Union[date, str, None] = None,
        period: Optional[str] = None,
        allow_partial: bool = False,
    ) -> Iterator[dict[str, Any]]:
        """Iterates over the usage by ``resource``, ``lane`` and UTC ``day``, in that order.

        A row also has ``leases``, ``estimated``, ``used``, ``dimensions``, and with prices ``spend`` in millionths.
        ``estimated_spend`` is the unmeasured part of ``spend``, and is absent if unknown. ``billed`` has the reported units by
        dimension, and ``unpriced`` lists the dimensions that lacked a price of their own; each is absent if empty. A resource
        has daily rows only with ``usage_days``.

        ``prefix`` selects resources. ``start`` and ``end`` are inclusive, and default to the current month. ``period="month"``
        lists months, which resources with prices keep for 13 months, and ``"auto"`` whole months plus the days that they do not
        include.

        The whole report is read before the first row is returned. If it may lack usage, for example because rows have expired
        or a region is unreachable, the iterator raises :class:`IncompleteReport` instead. With ``allow_partial``, it fetches
        pages as needed, and only logs the gaps.
        """
        page = functools.partial(admin.daily_usage, prefix, lane, start, end, period)
        return self._pages(page, UsageReport(allow_partial))

    def close(self) -> None:
        """Waits briefly for pending releases, and closes the connections (with asyncio, those of the running loop).

        Leases that are still held are no longer renewed, but can be released.
        """
        self._runners.close()
        _twins.close(self._twin)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {', '.join(self._core.settings.urls)}>"

    def __getstate__(self) -> dict[str, Any]:
        state = {name: value for name, value in vars(self).items() if name not in ("_core", "_runners", "_twin")}
        return {**state, "_settings": self._core.settings}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._setup(vars(self).pop("_settings"))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _as_async(self) -> Any:
        """Returns a client of the other kind, blocking or asyncio, with the same settings."""
        if self._twin is None:
            self._twin = _twins.other_kind(self)
        return self._twin

    def _setup(self, settings: Settings) -> None:
        self._core = Core(settings)
        self._runners = SyncRunners(self._core)
        self._twin = None

    def _resource(self, name: str, fresh: bool = False) -> Optional[Mapping[str, Any]]:
        runner = self._runners.current()
        return runner.run(resources.definition(self._core, name, fresh))

    def _read(self, request: Request) -> dict[str, Any]:
        return self._cached(self._send(request))

    def _cached(self, response: Response) -> dict[str, Any]:
        view = responses.view(response)
        self._core.known.store(copy.deepcopy(view))
        return view

    def _pages(
        self, page: Callable[[Optional[str]], Request], report: Optional[UsageReport] = None
    ) -> Iterator[dict[str, Any]]:
        cursor: Optional[str] = None
        while True:
            response = self._send(page(cursor))
            items, cursor = responses.page(response)
            for item in items if report is None else report.add(response, items):
                yield item
            if cursor is None:
                break
        for item in () if report is None else report.finish():
            yield item

    def _send(self, request: Request) -> Response:
        runner = self._runners.current()
        return runner.run(self._core.send(request))
