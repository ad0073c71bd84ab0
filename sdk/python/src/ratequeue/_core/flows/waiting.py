"""Acquires from the cluster: sends the request, and polls its queue position until the lease is granted."""

from __future__ import annotations

import random
from typing import Optional

from ...errors import LeaseLost, RateQueueError, Rejected, Unavailable, WaitTimeout
from .. import polls, responses, retry, wire
from ..backlog import Member
from ..effects import Flow, Park, Progress, Sleep
from ..log import log
from ..polls import PARK_MAX, PARK_MIN
from ..responses import LeaseView
from ..retry import PollInterrupted
from ..split import OnQueued
from ..state import Core
from ..wire import AcquireRequest, Response
from .grants import Attempt, Grant, margin, parse_lease, valid_until_of

LAST_POLL = 1.0
"""No new poll starts with less than this many seconds of the grace period left."""
HOLD_AFTER_INTERRUPT = 0.75
"""Length of the next long poll, as a fraction of the time after which a gateway interrupted the last one."""
PARKED_MANY = 32
"""Number of parked waiters beyond which all use the longer interval, and share their polls."""
POLLS_MANY = 128
"""Number of long polls beyond which they have their full length even with a fallback, which is then slower to apply."""
OVERLOAD_FOR = 30.0
"""Seconds after which an acquire gives up if its requests keep failing while others of its resource are completed."""
SILENT_AFTER = 14.0
"""Seconds without a poll after which a queue position has probably ended for that reason. The server's limit is 15."""
REQUEUES_MAX = 3


def await_grant(
    core: Core,
    request: AcquireRequest,
    attempt: Attempt,
    began: float,
    deadline: float,
    budget: float,
    hold_ms_usual: int,
    on_queued: Optional[OnQueued] = None,
) -> Flow[Grant]:
    """Acquires from the cluster, and polls until the lease is granted or the timeout ends."""
    # The first request is not a long poll, so that a waiter learns its lease id and position at once.
    hold_ms, hold_ms_max = 0, wire.HOLD_MS_MAX
    interrupted: Optional[PollInterrupted] = None
    failing_since, requeues = float("inf"), 0
    waiter: Optional[polls.Waiter] = None
    try:
        while True:
            started = core.clock() if attempt.first is None else began
            # An overloaded node decides few acquires, so one that it decides at any time of this poll counts.
            # The straight path began before any overload, which may be the timeouts of a node that has just hung.
            was_overloaded = attempt.first is None and core.is_overloaded(request)
            window = float("inf") if was_overloaded else budget - retry.RESPONSE_TIME_MIN
            try:
                lease, response = yield from _poll(core, request, attempt, hold_ms, budget, deadline)
                if lease.state == "held":
                    if waiter is not None:
                        polls.SLOTS.leave(waiter)
                    return (yield from _confirm(core, request, attempt, lease, response.sent))
            except PollInterrupted as error:
                # Check at once: the lease may have been granted meanwhile.
                interrupted, hold_ms = error, 0
                continue
            except LeaseLost as error:
                if requeues == REQUEUES_MAX or not _may_requeue(core, request, waiter, error, began):
                    raise
                assert waiter is not None
                polls.SLOTS.leave(waiter)
                request.renew(core.clock() - began)
                waiter, hold_ms, requeues = None, 0, requeues + 1
                continue
            except Unavailable as error:
                if not _serves_others(core, request, error, started, window):
                    raise
                failing_since, hold_ms = min(failing_since, started), 0
                yield Sleep(_overload_backoff(core, request, error, failing_since, deadline))
                continue
            failing_since = float("inf")
            if lease.deferred and request.wait <= 0:
                message = f"{request.name}: the grant arrived late, its load no longer fits, and timeout is 0."
                raise Rejected(message, retry_after=lease.retry_after)
            if core.clock() > deadline - LAST_POLL:
                raise WaitTimeout(f"{request.name}: still queued after {request.wait:g} s. Use a longer timeout.")

            if on_queued is not None:
                yield from on_queued(lease)
            waiter = waiter or polls.Waiter(request.queue, attempt.slots_max)
            waiter.polled_at = started
            yield Progress(lease.position, lease.retry_after)
            if interrupted is not None and interrupted.url == response.url:
                # The node is healthy, so a gateway closed the poll, and would do so again after the same time.
                log.debug("%s: %s", request.name, interrupted)
                shorter = int(interrupted.lived * HOLD_AFTER_INTERRUPT * 1000)
                hold_ms_max = min(hold_ms_max, max(wire.HOLD_MS_MIN, shorter))
                if interrupted.lived < wire.HOLD_MS_MIN / 1000:
                    yield Sleep(wire.HOLD_MS_MIN / 1000 - interrupted.lived)
            interrupted = None

            hold_ms = min(hold_ms_usual, hold_ms_max)
            # The ids of a group sort by age. If they did not, a grant would only be noticed later.
            if not polls.SLOTS.claim(waiter, lease.id):
                yield from _park(core, request, attempt, waiter, lease, hold_ms, began + request.wait)
            if not waiter.has_slot:
                hold_ms = 0
            elif polls.SLOTS.active > POLLS_MANY:
                hold_ms = hold_ms_max
    finally:
        if waiter is not None:
            polls.SLOTS.leave(waiter)


def _may_requeue(
    core: Core, request: AcquireRequest, waiter: Optional[polls.Waiter], error: LeaseLost, began: float
) -> bool:
    """Returns True if the server dropped a waiter because this process was silent, and it may queue again."""
    now = core.clock()
    was_silent = waiter is not None and now - waiter.polled_at > SILENT_AFTER
    is_dropped = error.state in ("cancelled", "lapsed")
    return was_silent and is_dropped and not request.has_given_key and now < began + request.wait


def _park(
    core: Core,
    request: AcquireRequest,
    attempt: Attempt,
    waiter: polls.Waiter,
    lease: LeaseView,
    hold_ms: int,
    wait_ends: float,
) -> Flow[None]:
    """Waits until a parked waiter has a slot, or its next poll is due."""
    left, is_crowded = wait_ends - core.clock(), polls.SLOTS.parked > PARKED_MANY
    if is_crowded and left > 0 and attempt.backlog is not None and attempt.backlog.is_enabled:
        yield from attempt.backlog.wait(waiter, Member(lease.id, request.item), wait_ends)
        return
    rarely = is_crowded or (lease.retry_after > 2 * PARK_MAX and hold_ms >= PARK_MAX * 1000)
    waiter.is_notified = False
    yield Park(waiter, min(PARK_MAX if rarely else PARK_MIN, left if left > 0 else PARK_MIN / 4))


def _serves_others(core: Core, request: AcquireRequest, error: Unavailable, started: float, window: float) -> bool:
    """Returns True if nodes kept deciding other acquires of the resource while this one failed, so there is no outage."""
    is_recent = core.served_at(request) > max(started, core.clock() - window)
    return is_recent and error.code != wire.FEATURE_NOT_ENABLED


def _overload_backoff(core: Core, request: AcquireRequest, error: Unavailable, since: float, deadline: float) -> float:
    """Returns the delay before an acquire that failed in an overload is repeated. Raises if its time is up."""
    delay = (error.retry_after or 0.0) + random.uniform(0, retry.BACKOFF_MAX)
    message = f"{request.name}: the nodes are completing other acquires of this client, but not this one: {error}"
    if request.wait <= 0:
        raise Rejected(message, retry_after=delay) from error
    if not (error.code == responses.OVERLOADED and error.no_effect):
        deadline = min(deadline, since + OVERLOAD_FOR)
    if core.clock() + delay > deadline - LAST_POLL:
        raise WaitTimeout(message, retry_after=delay) from error
    return delay


def _poll(
    core: Core, request: AcquireRequest, attempt: Attempt, hold_ms: int, budget: float, deadline: float
) -> Flow[tuple[LeaseView, Response]]:
    """Sends the acquire once, with retries, and records in ``attempt`` what it may have created."""
    attempt.sent = True
    try:
        first, attempt.first = attempt.first, None
        now = core.clock() if first is None else first.sent
        # The process may have been busy until after the deadline, and the node still needs time to respond.
        until = min(max(deadline, now + LAST_POLL), now + hold_ms / 1000 + budget)
        http = request.http(hold_ms, attempt.has_fallback)
        response = yield from core.send(http, budget, until, began=now, first=first, has_fallback=attempt.has_fallback)
    except Unavailable as error:
        attempt.outcome_unknown = attempt.outcome_unknown or not error.no_effect
        # A queue position is an effect, even if the last attempts had none.
        if attempt.lease_id is not None and error.no_effect:
            error.no_effect, error.code = False, None
        if error.code == responses.OVERLOADED and error.no_effect and request.wait <= 0:
            raise Rejected(
                str(error),
                retry_after=error.retry_after,
                code=error.code,
                status=error.status,
                request_id=error.request_id,
            ) from error
        raise
    except RateQueueError as error:
        attempt.outcome_unknown = attempt.outcome_unknown or error._outcome_unknown
        if request.wait > 0:
            responses.explain_early_rejection(error)
        has_ended = error.code in responses.NO_LEASE or error.budget is not None
        if has_ended:
            core.record_served(request)
        if has_ended or not attempt.needs_cleanup:
            attempt.end(request, error)
        raise

    try:
        lease = parse_lease(core, request, response)
    except LeaseLost as error:
        attempt.end(request, error)
        raise
    except RateQueueError:
        # The response is unusable, but the node may have granted the lease.
        attempt.outcome_unknown = True
        raise
    attempt.lease_id = lease.id
    core.record_served(request)
    return lease, response


def _confirm(core: Core, request: AcquireRequest, attempt: Attempt, lease: LeaseView, sent: float) -> Flow[Grant]:
    """Determines until when a granted lease is valid.

    The server reports the time left when it responds, and the response may be delayed, so the client counts from when it
    sent the successful attempt. After a long poll little of that time may be left, and the lease is extended first.
    """
    until = sent + lease.expires_in - margin(lease.expires_in)
    left = until - core.clock()
    if left < lease.expires_in / 3:
        extend = wire.extend(lease.id, request.fields.get("ttl_ms"))
        attempt.was_extended = True
        try:
            until = valid_until_of((yield from core.send(extend, left / 2 if left > 0 else 1.0)))
        except Unavailable:
            if left <= 0:
                raise
    if until <= core.clock():
        raise LeaseLost(f"{lease.resource}: the lease expired before it could be used. Use a longer ttl.")
    return Grant(lease, until, was_extended=attempt.was_extended)
