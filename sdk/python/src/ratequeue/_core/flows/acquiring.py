"""The entry points of an acquire, which choose between the cluster, a split pool and the fallback."""

from __future__ import annotations

from typing import Optional

from ...errors import RateQueueError, Unavailable
from .. import probes, responses, retry, wire
from ..effects import Flow, Probe, Reply, Send
from ..local import Local
from ..log import log
from ..outage import OUTAGE_AFTER, OVERLOAD_GRACE, Call
from ..settings import OnUnavailable
from ..split import OnQueued, SplitAcquire
from ..state import Core
from ..wire import AcquireRequest, Response
from .abandoning import abandon_in_background
from .fallback import applies_until, fall_back, refresh
from .grants import Attempt, Grant, margin
from .waiting import LAST_POLL, await_grant

GRACE = 5.0
"""Seconds by which an acquire may exceed its timeout when nodes are unreachable or slow."""


def first_send(core: Core, request: AcquireRequest, choice: Optional[OnUnavailable], now: float) -> Optional[Send]:
    """Starts the *straight path*, which takes an immediate grant without a flow. Returns None if the flow is needed.

    The result is the request that :func:`acquire` would send first. Its reply goes to :func:`immediate_grant`.
    """
    choice = core.settings.on_unavailable if choice is None else choice
    budget = core.settings.retry_timeout if request.retry_timeout is None else request.retry_timeout
    if choice != "deny":
        if isinstance(choice, Local) or now < applies_until(core, request, choice):
            return None
        budget = min(budget, OUTAGE_AFTER)
    if core.settings.is_off or now >= core.nodes.probe_at or core.placements.splits(request):
        return None
    http, timeout = request.http(0), max(retry.attempt_timeout(budget, 0), retry.ATTEMPT_TIMEOUT_MIN)
    return Send(core.nodes.first(http.subject), http, timeout, _call(core, request, now, budget, choice != "deny"))


def _call(core: Core, request: AcquireRequest, began: float, budget: float, has_fallback: bool) -> Call:
    waits = request.wait > 0
    ends = began + (request.wait + OVERLOAD_GRACE if waits else min(budget, OVERLOAD_GRACE))
    return Call(core.nodes, core.clock, began, ends, waits, has_fallback)


def immediate_grant(core: Core, request: AcquireRequest, attempt: Attempt, reply: Reply) -> Optional[Grant]:
    """Returns the grant in a reply that needs no further step. Any other reply is left to :func:`acquire`."""
    if type(reply) is not Response or reply.status != 200 or b'"warnings"' in reply.content:
        return None
    try:
        lease = responses.lease(reply)
    except RateQueueError:
        return None
    now, until = core.clock(), reply.sent + lease.expires_in - margin(lease.expires_in)
    if lease.state != "held" or lease.resource not in request.resources or until - now <= lease.expires_in / 3:
        return None
    core.nodes.responded(reply.url, reply.sent, now)
    if core.nodes.due_suspect(reply.leader, now):
        return None
    attempt.lease_id = lease.id
    if len(core.nodes.urls) > 1 and reply.sent >= core.nodes.failed_back_at:
        core.nodes.granted(request.subject, wire.lease_subject(lease.id), reply.url, reply.leader, now)
    return Grant(lease, until)


def acquire(core: Core, request: AcquireRequest, attempt: Attempt, choice: Optional[OnUnavailable]) -> Flow[Grant]:
    """Acquires a lease, and applies ``on_unavailable`` if the cluster is unavailable."""
    choice = core.settings.on_unavailable if choice is None else choice
    budget = core.settings.retry_timeout if request.retry_timeout is None else request.retry_timeout
    began = core.clock() if attempt.first is None else attempt.first.sent
    if core.nodes.claim_probe(began):
        yield Probe(probes.fail_back(core.nodes, core.clock))
    call = _call(core, request, began, budget, choice != "deny")
    try:
        if choice == "deny":
            return (yield from _acquire_or_split(core, request, attempt, call, budget))
        return (yield from _acquire_or_fall_back(core, request, attempt, call, min(budget, OUTAGE_AFTER), choice))
    except RateQueueError:
        yield from abandon_in_background(core, request, attempt)
        raise


def _acquire_or_fall_back(
    core: Core, request: AcquireRequest, attempt: Attempt, call: Call, budget: float, choice: OnUnavailable
) -> Flow[Grant]:
    cause: Optional[Unavailable] = None
    is_first = False
    while True:
        if attempt.first is not None or core.clock() >= applies_until(core, request, choice):
            try:
                grant = yield from _acquire_or_split(core, request, attempt, call, budget)
            except Unavailable as unavailable:
                cause, is_first = unavailable, core.mark_down(request.name)
            else:
                if isinstance(choice, Local):
                    yield from refresh(core, request)
                return grant

        if is_total := core.clock() < core.all_down_until():
            # The first node that responds ends the outage for the other resources.
            yield from probes.check_all(core.nodes, core.clock)
        degraded = yield from fall_back(core, request, call.began, choice, cause)
        if degraded is not None:
            if is_first:
                how = "with a local limit" if isinstance(choice, Local) else "without a limit"
                scope = " No node is reachable, so other resources use their outage mode too." if is_total else ""
                log.warning("%s is unavailable, continuing %s: %s%s", request.name, how, cause, scope)
            # A node may have granted the request too, or may still grant it.
            yield from abandon_in_background(core, request, attempt)
            return degraded


def _acquire_or_split(core: Core, request: AcquireRequest, attempt: Attempt, call: Call, budget: float) -> Flow[Grant]:
    """Acquires from the cluster. A pool that turns out to have several placements is left to :mod:`..split`."""
    began = call.began
    deadline = began + request.wait + GRACE
    if attempt.first is not None or not core.placements.splits(request):
        try:
            return (yield from await_grant(core, request, attempt, call, began, deadline, budget))
        except RateQueueError as error:
            if not core.placements.learn(request, error):
                raise

    def acquire_part(part: AcquireRequest, seconds: float, on_queued: OnQueued) -> Flow[Grant]:
        attempt.part, attempt.was_extended = part, False
        now = core.clock()
        # Placements that are down may have used up the grace period, which then shortens the window of the next.
        seconds = min(seconds, max(deadline - now, LAST_POLL))
        own = _call(core, part, now, seconds, call.has_fallback)
        own.began, own.ends = began, min(own.ends, call.ends)
        try:
            return (yield from await_grant(core, part, attempt, own, now, deadline, seconds, on_queued))
        except RateQueueError:
            yield from abandon_in_background(core, part, attempt)
            attempt.part = None
            raise

    yield from abandon_in_background(core, request, attempt)
    return (yield from SplitAcquire(core.placements, core.nodes, core.clock, acquire_part, request, began).run(budget))
