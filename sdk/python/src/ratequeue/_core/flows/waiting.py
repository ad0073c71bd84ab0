"""Acquires from the cluster: sends the request, and polls its queue position until the lease is granted."""

from __future__ import annotations

from typing import Optional

from ...errors import LeaseLost, RateQueueError, Rejected, Unavailable, WaitTimeout
from .. import polls, responses, wire
from ..backlog import Member
from ..effects import Flow, Park, Progress, Sleep
from ..log import log
from ..outage import OVERLOAD_GRACE, Call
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
WAIT_MAX_DEFAULT = 600.0
"""Seconds for which the server lets an acquire without a timeout wait, unless its resource sets another time."""
LAST_HOLD = OVERLOAD_GRACE / 2
"""A long poll ends this many seconds before an overload would end its call."""
SILENT_AFTER = 14.0
"""Seconds without a poll after which a queue position has probably ended for that reason. The server's limit is 15."""
REQUEUES_MAX = 3


def await_grant(
    core: Core,
    request: AcquireRequest,
    attempt: Attempt,
    call: Call,
    began: float,
    deadline: float,
    budget: float,
    on_queued: Optional[OnQueued] = None,
) -> Flow[Grant]:
    """Acquires from the cluster, and polls until the lease is granted or the timeout ends."""
    # The first request is not a long poll, so that a waiter learns its lease id and position at once.
    hold_ms, hold_ms_max = 0, wire.HOLD_MS_MAX
    interrupted: Optional[PollInterrupted] = None
    hold_ms_usual = wire.HOLD_MS_FALLBACK if call.has_fallback else wire.HOLD_MS_MAX
    requeues = 0
    waiter: Optional[polls.Waiter] = None
    try:
        while True:
            started = core.clock() if attempt.first is None else began
            if (hold_left := call.ends - LAST_HOLD - started) > 0:
                hold_ms = min(hold_ms, int(hold_left * 1000))
            call.is_queued = waiter is not None
            try:
                lease, response = yield from _poll(core, request, attempt, call, hold_ms, budget, deadline)
                if lease.state == "held":
                    if waiter is not None:
                        polls.SLOTS.leave(waiter)
                    if grant := (yield from _confirm(core, request, attempt, lease, response.sent)):
                        return grant
                    waiter, hold_ms = None, 0
                    continue
            except PollInterrupted as error:
                # Check at once: the lease may have been granted meanwhile.
                interrupted, hold_ms = error, 0
                continue
            except LeaseLost as error:
                _check_requeue(core, request, waiter, error, began, requeues)
                if waiter is not None:
                    polls.SLOTS.leave(waiter)
                request.renew(core.clock() - began)
                attempt.clear()
                attempt.was_extended = False
                waiter, hold_ms, requeues = None, 0, requeues + (error.state != "lapsed")
                continue
            if lease.deferred and request.wait <= 0:
                message = f"{request.name}: the grant arrived late, its load no longer fits, and timeout is 0."
                raise Rejected(message, retry_after=lease.retry_after)
            if core.clock() > deadline - LAST_POLL or call.time_left() <= LAST_HOLD:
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


def _check_requeue(
    core: Core, request: AcquireRequest, waiter: Optional[polls.Waiter], error: LeaseLost, began: float, requeues: int
) -> None:
    """Raises unless the acquire may queue again, because its grant has lapsed or this process was silent."""
    if request.has_given_key:
        raise error
    now = core.clock()
    has_time = now < began + request.wait
    if error.state == "lapsed" and not has_time:
        message = f"{request.name}: the grant lapsed before it arrived, and the timeout is over."
        raise (WaitTimeout if request.wait > 0 else Rejected)(message) from error
    was_dropped = error.state == "cancelled" and waiter is not None and now - waiter.polled_at > SILENT_AFTER
    if error.state != "lapsed" and not (was_dropped and has_time and requeues < REQUEUES_MAX):
        raise error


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


def _poll(
    core: Core, request: AcquireRequest, attempt: Attempt, call: Call, hold_ms: int, budget: float, deadline: float
) -> Flow[tuple[LeaseView, Response]]:
    """Sends the acquire once, with retries, and records in ``attempt`` what it may have created."""
    attempt.sent = True
    try:
        first, attempt.first = attempt.first, None
        now = core.clock() if first is None else first.sent
        # The process may have been busy until after the deadline, and the node still needs time to respond.
        until = max(deadline, now + LAST_POLL)
        if not call.waits:
            until = min(until, now + budget)
        elif not request.has_timeout:
            wait_max = core.wait_max(request.resources[0], request, WAIT_MAX_DEFAULT)
            until = now + hold_ms / 1000 + max(wait_max, budget)
        response = yield from core.send(request.http(hold_ms), budget, until, began=now, first=first, call=call)
    except Unavailable as error:
        attempt.outcome_unknown = attempt.outcome_unknown or not error.no_effect
        # A queue position is an effect, even if the last attempts had none.
        if attempt.lease_id is not None and error.no_effect:
            error.no_effect, error.code = False, None
        raise
    except RateQueueError as error:
        attempt.outcome_unknown = attempt.outcome_unknown or error._outcome_unknown
        if request.wait > 0:
            responses.explain_early_rejection(error)
        has_ended = error.code in responses.NO_LEASE or error.budget is not None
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
    return lease, response


def _confirm(
    core: Core, request: AcquireRequest, attempt: Attempt, lease: LeaseView, sent: float
) -> Flow[Optional[Grant]]:
    """Determines until when a granted lease is valid. Returns None if only another poll can tell.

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
                return None
    if until <= core.clock():
        raise LeaseLost(f"{lease.resource}: the lease expired before it could be used. Use a longer ttl.")
    return Grant(lease, until, was_extended=attempt.was_extended)
