"""The steps of a limited HTTP attempt that talk to the server, for every HTTP library."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Any, Optional, Union

from .. import _limited
from .._core import earmarks, responses
from .._core.flows import resources
from .._core.state import Core
from .._core.wire import Load, Members, total
from .._providers.estimates import has_only_provider_quotas
from .._providers.maximum import reserve
from .._providers.response import ProviderResponse
from .._wrap import layers, signing
from .._wrap.attempt import Attempt
from ..errors import ConfigurationError, LoadTooLarge, RateQueueError, Rejected
from .client import AsyncClient
from .lease import Lease

RECAPS_MAX = 3
"""Times that an estimate is lowered after a rejection: for the input, the output and their sum."""


async def acquire(client: AsyncClient, attempt: Attempt) -> Optional[Lease]:
    """Acquires the lease of an attempt. Returns None if the request is sent without one, or already has it."""
    if layers.is_leased(client._core.settings.urls, attempt.resource):
        return None
    began = client._core.clock()
    try:
        if attempt.may_skip_lease and await _has_only_provider_quotas(client, attempt):
            return None
        lease = await _acquire_in_unit(client, attempt)
    except ConfigurationError as error:
        if not attempt.switch_after(error):
            raise
        lease = None
    if lease is None:
        return await acquire(client, attempt)
    attempt.has_waited = client._core.clock() - began >= signing.STALE_AFTER
    return lease


async def _acquire_in_unit(client: AsyncClient, attempt: Attempt) -> Optional[Lease]:
    """Acquires the attempt's load. Returns None after switching an attempt whose load of 1 would count against tokens."""
    if not attempt.may_meet_token_limit:
        return (await acquire_any(client, [attempt], attempt.options))[1]
    lease = None
    if client._core.known.get(attempt.resource) is None:
        # A read can fail under an overload that the acquire outlasts, so it comes second.
        _, lease = await acquire_any(client, [attempt], attempt.options)
    must_end = True
    try:
        must_end = attempt.meets_token_limit(await client._resource(attempt.resource))
    finally:
        if must_end and lease is not None:
            await lease._release("unused")
    if must_end:
        attempt.switch_to_tokens()
        return None
    return lease or (await acquire_any(client, [attempt], attempt.options))[1]


async def _has_only_provider_quotas(client: AsyncClient, attempt: Attempt) -> bool:
    await _read_first(client, [attempt])
    is_known = client._core.known.get(attempt.resource) is not None
    return is_known and has_only_provider_quotas(await client._resource(attempt.resource))


async def _read_first(client: AsyncClient, candidates: Sequence[Attempt]) -> bool:
    """Waits until the candidates' resources are known, or cannot be read. Returns False if they were known."""
    core, names = client._core, [attempt.resource for attempt in candidates]
    # A pool across regions does not wait for the reads of the regions that it only overflows into.
    if all(map(core.known.get, core.placements.first_members(names))):
        return False
    runner = await client._runners.current()
    await runner.run(resources.read_unknown(core, names))
    return True


async def acquire_any(
    client: AsyncClient, candidates: Sequence[Attempt], options: Mapping[str, Any], whole_pool: Sequence[str] = ()
) -> tuple[Attempt, Lease]:
    """Acquires the resource of whichever candidate is free first, and starts that attempt."""
    by_resource = {attempt.resource: attempt for attempt in candidates}
    target = Members(by_resource, whole_pool) if candidates[0].pooled else candidates[0].resource
    _check_not_held(client, by_resource)
    estimate, reserved = await _load_with_maximum(client, candidates)
    granted = None if reserved is None else await _acquire_if_possible(client, target, candidates, reserved, options)
    lease, load = granted or await _acquire_estimate(client, target, candidates, estimate, options)
    try:
        attempt = by_resource[lease.resource]
        attempt.start(client._core, load, lease)
    except BaseException:
        # Ctrl-C or a signal has ended a request that was not sent.
        await lease._release("unused")
        raise
    return attempt, lease


def _check_not_held(client: AsyncClient, resources: Container[str]) -> None:
    """Raises :class:`ConfigurationError` if an enclosing ``acquire`` already pays for one of the resources."""
    for lease in _limited.enclosing_leases():
        is_same = lease.resource in resources and set(lease._state.core.settings.urls) & set(client._core.settings.urls)
        if is_same and lease.spend is not None:
            raise ConfigurationError(
                f"{lease.resource}: the request is inside an acquire of the same resource, so it would be billed twice. "
                "Remove that acquire, because install and wrap take a lease for each request, or acquire another resource."
            )


async def _load_with_maximum(client: AsyncClient, candidates: Sequence[Attempt]) -> tuple[Load, Optional[Load]]:
    """Returns the candidates' load, and one that reserves more of the maximum output if a resource needs that."""
    core, maximum = client._core, candidates[0].maximum
    estimate = Attempt.largest_load(core, candidates)
    if not maximum or not isinstance(estimate, dict) or maximum <= estimate["output"]:
        return estimate, None
    for attempt in candidates:
        attempt.may_reserve = True
    if await _read_first(client, candidates):
        # The estimate depends on the resources too.
        estimate = Attempt.largest_load(core, candidates)
        assert isinstance(estimate, dict)
    views = [view for attempt in candidates if (view := core.known.get(attempt.resource))]
    reserved = reserve(estimate, maximum, views)
    return estimate, None if reserved == estimate else reserved


async def _acquire_load(
    client: AsyncClient,
    target: Union[str, list[str]],
    candidates: Sequence[Attempt],
    load: Load,
    options: Mapping[str, Any],
) -> Lease:
    """Acquires a load, and repeats that while only earmarks keep it out of a budget."""
    core, timeout = client._core, options.get("timeout")
    fields, began, waited = candidates[0].acquire_fields(core, load), core.clock(), 0.0
    while True:
        try:
            lease = await client.acquire(target, load, **options)._with_fields(fields).open()
        except Rejected as error:
            runner = await client._runners.current()
            await runner.run(earmarks.pause(error, timeout, core.clock() - began))
            waited = core.clock() - began
            options = {**options, "timeout": earmarks.time_left(timeout, waited)}
        except ConfigurationError as error:
            if error.field == "prices" and fields.get("priced_by") == []:
                error.args = (f"{error} A background response needs a maximum: set max_output_tokens.",)
            raise
        else:
            lease._state.grant.view.waited += waited
            return lease


async def _acquire_if_possible(
    client: AsyncClient,
    target: Union[str, list[str]],
    candidates: Sequence[Attempt],
    load: Load,
    options: Mapping[str, Any],
) -> Optional[tuple[Lease, Load]]:
    """Acquires a load. Returns None if a lane or a budget could never grant it."""
    try:
        return await _acquire_load(client, target, candidates, load, options), load
    except LoadTooLarge:
        return None


async def _acquire_estimate(
    client: AsyncClient,
    target: Union[str, list[str]],
    candidates: Sequence[Attempt],
    load: Load,
    options: Mapping[str, Any],
) -> tuple[Lease, Load]:
    """Acquires the candidates' load. An estimate that is too large is lowered to the capacity."""
    core, recaps = client._core, 0
    while True:
        try:
            return await _acquire_load(client, target, candidates, load, options), load
        except (LoadTooLarge, Rejected) as error:
            if error.budget and not responses.is_earmarked(getattr(error, "violated", ())):
                load = _without_precaution(core, candidates, load, error)
                continue
            is_estimate = candidates[0].estimated and isinstance(load, dict) and load
            if not isinstance(error, LoadTooLarge) or recaps == RECAPS_MAX or not is_estimate:
                raise
            assert isinstance(load, dict)
            for attempt in candidates:
                if await client._resource(attempt.resource, fresh=True) is None:
                    attempt.estimates(core).note_rejection(error.cost, error.capacity, load, core.clock())
            rejected, load, recaps = load, Attempt.largest_load(core, candidates), recaps + 1
            if load == rejected:
                raise
        except ConfigurationError as error:
            if load != 1 or not candidates[0].needs_empty_load(error):
                raise
            load = {}


def _without_precaution(core: Core, candidates: Sequence[Attempt], load: Load, error: RateQueueError) -> Load:
    """Returns the load without a maximum that was reserved only because a resource is unknown. Otherwise raises."""
    is_first = not candidates[0].assumes_no_cap
    for attempt in candidates:
        attempt.assumes_no_cap = True
    lower = Attempt.largest_load(core, candidates)
    if not (is_first and total(lower) < total(load)):
        raise error
    return lower


async def receive(
    client: AsyncClient, attempt: Attempt, lease: Lease, status: int, headers: Mapping[str, str]
) -> ProviderResponse:
    """Reads the head of a response, and returns the reader for its body."""
    reader = attempt.receive(status, headers)
    # A resource whose limits shape the load is refreshed too, in case they have changed.
    if attempt.exchange.needs_view or attempt.capped or attempt.may_reserve:
        attempt.exchange.view = await client._resource(attempt.resource)
    attempt.report_early(lease)
    return reader
