"""The steps of a limited HTTP attempt that talk to the server, for every HTTP library."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Optional

from .._core.log import warn_once
from .._providers.response import ProviderResponse
from .._wrap import context, signing
from .._wrap.policy import Attempt
from ..errors import AuthError, LoadTooLarge, NotFound
from .client import AsyncClient
from .lease import Lease

RECAPS_MAX = 3
"""Times that an estimate is lowered after a rejection: for the input, the output and their sum."""


async def acquire(client: AsyncClient, attempt: Attempt) -> Optional[Lease]:
    """Acquires the lease of an attempt. Returns None if the request is sent without one, or already has it."""
    if context.is_leased(client._core.settings.urls, attempt.resource):
        return None
    began = client._core.clock()
    try:
        _, lease = await acquire_any(client, [attempt], attempt.options)
    except (NotFound, AuthError) as error:
        if not attempt.optional or error.status == 401 or error.budget:
            raise
        warn_once(("optional", attempt.resource), "requests for %r are not limited: %s", attempt.resource, error)
        return None
    attempt.has_waited = client._core.clock() - began >= signing.STALE_AFTER
    return lease


async def acquire_any(
    client: AsyncClient, candidates: Sequence[Attempt], options: Mapping[str, Any]
) -> tuple[Attempt, Lease]:
    """Acquires the resource of whichever candidate is free first, and starts that attempt."""
    core = client._core
    by_resource = {attempt.resource: attempt for attempt in candidates}
    target = list(by_resource) if candidates[0].pooled else candidates[0].resource
    load, recaps = Attempt.largest_load(core, candidates), 0
    while True:
        try:
            lease = await client.acquire(target, load, **options).open()
            break
        except LoadTooLarge as error:
            if (
                error.budget
                or recaps == RECAPS_MAX
                or not (candidates[0].estimated and isinstance(load, dict) and load)
            ):
                raise
            for attempt in candidates:
                if await client._resource(attempt.resource, fresh=True) is None:
                    attempt.estimates(core).note_rejection(str(error), load, core.clock())
            rejected, load, recaps = load, Attempt.largest_load(core, candidates), recaps + 1
            if load == rejected:
                raise
    attempt = by_resource[lease.resource]
    attempt.start(core, load, priced=lease.spend is not None)
    return attempt, lease


async def receive(
    client: AsyncClient, attempt: Attempt, lease: Lease, status: int, headers: Mapping[str, str]
) -> ProviderResponse:
    """Reads the head of a response, and returns the reader for its body."""
    reader = attempt.receive(status, headers)
    # A resource that has capped the load is refreshed too, in case its quota was raised.
    if attempt.exchange.needs_view or attempt.capped:
        attempt.exchange.view = await client._resource(attempt.resource)
    attempt.report_early(lease)
    return reader
