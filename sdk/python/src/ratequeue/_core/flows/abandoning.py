"""Releases the queue position or the lease that a failed or cancelled acquire may have left on the server."""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Optional

from ...errors import AuthError, RateQueueError, Unavailable
from .. import responses, wire
from ..deferred import log_lost
from ..effects import Background, Flow
from ..feedback import unused
from ..log import log
from ..outbox import OUTBOX
from ..responses import LeaseView
from ..state import Core
from ..wire import AcquireRequest, Response
from .grants import Attempt, parse_lease
from .releasing import Release, resend


def abandon(core: Core, request: AcquireRequest, attempt: Attempt, budget: float) -> Flow[None]:
    """Releases the queue position or the unused lease that an acquire may have created.

    A known lease enters the outbox at once, because the flow may never finish, and a waiter that is granted later is billed.
    """
    request = attempt.part or request
    if (lease_id := attempt.lease_id) is None:
        return _abandon_by_key(core, request, attempt, budget)
    release = _unused_release(core, request, lease_id, attempt.was_extended)
    core.abandoning.discard(attempt)
    return _release(core, [release], budget)


def abandon_in_background(core: Core, request: AcquireRequest, attempt: Attempt) -> Flow[None]:
    is_deferred = (
        attempt.outcome_unknown and not attempt.lease_id and (yield from _defer(core, attempt.part or request))
    )
    if attempt.needs_cleanup and not is_deferred:
        core.abandoning.add(failed := replace(attempt))
        yield Background(functools.partial(abandon, core, request, failed, core.settings.retry_timeout))
    attempt.clear()


def send_deferred(core: Core) -> Flow[None]:
    return core.deferred.run(functools.partial(_cancel_all, core))


def _unused_release(core: Core, request: AcquireRequest, lease_id: str, was_extended: bool) -> Release:
    lease = LeaseView(lease_id, request.name, "waiting", 0, {}, 0.0, 0.0, 0, 0.0)
    release = Release(lease, unused(request, was_extended))
    # A key that the caller chose may be in use again by the time of a retry.
    if not request.has_given_key:
        OUTBOX.add(core, release, request.lane)
    return release


def _release(core: Core, releases: list[Release], budget: float) -> Flow[None]:
    try:
        yield from resend(core, releases, budget)
    except Unavailable:
        for release in releases:
            OUTBOX.retry(release.lease.id)


def _abandon_by_key(core: Core, request: AcquireRequest, attempt: Attempt, budget: float) -> Flow[None]:
    """Cancels an acquire without a response at once, unless it can join other cleanups in a batch."""
    core.abandoning.add(attempt)
    try:
        if not attempt.sent or (len(core.abandoning) > 1 and (yield from _defer(core, request))):
            return
        if (yield from _cancel_all(core, [request], budget)) and not (yield from _defer(core, request)):
            log.debug("cannot abandon the acquire of %s", request.name)
    finally:
        core.abandoning.discard(attempt)


def _cancel(core: Core, request: AcquireRequest, budget: float, response: Optional[Response]) -> Flow[Optional[str]]:
    """Cancels an acquire, unless a batch has its ``response``. Raises if that fails.

    Returns the id of a lease that must still be released: one that has expired, or one from a cluster whose feature level
    makes it ignore the cancel header.
    """
    try:
        response = response or (yield from core.send(request.cleanup(), budget))
        if response.status >= 300:
            raise responses.error(response)
        return parse_lease(core, request, response).id
    except (Unavailable, AuthError):
        raise
    except RateQueueError as error:
        if request.has_given_key or error._expired_lease is None:
            log.debug("nothing to abandon for %s: %s", request.name, error)
            return None
        return error._expired_lease


def _defer(core: Core, request: AcquireRequest) -> Flow[bool]:
    """Leaves a cleanup by key to :mod:`..deferred`. Returns False if that does not accept it."""
    if not core.deferred.add(request):
        return False
    if core.deferred.flows_wanted():
        yield Background(functools.partial(send_deferred, core), in_thread=True)
    return True


def _cancel_all(core: Core, requests: list[AcquireRequest], budget: float) -> Flow[list[AcquireRequest]]:
    """Cancels acquires of one subject, in a batch if possible. Returns those that must be retried."""
    try:
        items = yield from _cancel_batch(core, requests, budget)
    except Unavailable:
        return requests
    failed: list[AcquireRequest] = []
    denied: list[AcquireRequest] = []
    releases: list[Release] = []
    for index, request in enumerate(requests):
        item = items[index] if items else None
        try:
            if failed and item is None:
                failed.append(request)
            elif lease_id := (yield from _cancel(core, request, budget, item)):
                releases.append(_unused_release(core, request, lease_id, was_extended=False))
        except Unavailable:
            failed.append(request)
        except AuthError:
            denied.append(request)
    log_lost(denied, "the API key was denied")
    yield from _release(core, releases, budget)
    return failed


def _cancel_batch(core: Core, requests: list[AcquireRequest], budget: float) -> Flow[Optional[list[Response]]]:
    """Returns the response to each cleanup, or None if they must be sent separately."""
    if len(requests) == 1:
        return None
    batch = wire.batch(wire.ACQUIRE_BATCH, requests[0].subject, [request.item for request in requests])
    batch.headers = requests[0].cancel_header
    try:
        return responses.batch_items((yield from core.send(batch, budget)), len(requests))
    except RateQueueError as error:
        if isinstance(error, Unavailable) and error.status != 501:
            raise
        return None
