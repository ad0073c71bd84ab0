"""The retry policy: which node to try next, when, and for how long.

The rules are shared with the other clients and listed in ``sdk/conformance``. A request keeps its idempotency key. After a
transport failure, any 5xx or ``too-many-requests``, it goes to the next node, with exponential backoff and jitter. Once one
attempt may have taken effect, the whole request may have. An acquire outlasts its budget while a node shows that it works (see
:mod:`.outage`).

An attempt costs the budget at most its timeout, and a backoff at most its delay. Any more time was spent in this process,
waiting for a connection or behind a busy event loop, and says nothing about the cluster.
"""

from __future__ import annotations

import math
import random
from collections.abc import Generator
from typing import Callable, NamedTuple, Optional

from ..errors import RateQueueError, Rejected, Unavailable, WaitTimeout
from . import probes, responses
from .effects import Flow, Reply, Send, Sleep
from .nodes import Nodes
from .outage import OUTAGE_AFTER, RESPONSE_TIME_MIN, Call, Window
from .wire import NoResponse, Request, Response

BACKOFF_MIN = 0.02
BACKOFF_MAX = 1.0
ATTEMPT_TIMEOUT = 4.0
"""Seconds that one attempt may take, in addition to its long poll."""
ATTEMPT_TIMEOUT_MIN = 0.05
PROBE_TIME = 1.0
"""Seconds before and after the timeout of a prolonged attempt in which a response shows that its node works."""
SHED_JITTER = 0.5
"""The most that is added at random to the delay that an overloaded node asks for, as a fraction of up to 1 s of it."""
QUEUED_DELAY_MAX = 1.0
"""Seconds for which a queued acquire obeys such a delay. A longer silence could cost it its position."""
TIMEOUTS_FOR = 30.0
"""Seconds after which an acquire gives up if its attempts keep timing out at a node that works."""
HUNG_AFTER = 0.5
"""Seconds beyond its long poll after which a cancelled attempt marks its node as unresponsive."""
DELAY_MIN = 0.1
DELAY_MAX = 30.0
"""Range of the client's own delays that extend a request's deadline. The maximum keeps its retries within the 60 s for which
the server retains an idempotency key."""


class PollInterrupted(Exception):
    """A long poll ended after ``lived`` seconds, because its connection closed or a gateway responded.

    Load balancers do this to idle requests, so it does not count against the node or the retry budget.
    """

    def __init__(self, url: str, lived: float) -> None:
        super().__init__(f"the long poll to {url} was interrupted after {lived:.3g} s")
        self.url = url
        self.lived = lived


class FirstAttempt(NamedTuple):
    """An attempt that was made outside a flow, and was not simply a success."""

    send: Send
    sent: float
    reply: Reply
    api_key: Optional[str]


def note_cancelled(nodes: Nodes, send: Send, sent: float, now: float) -> None:
    if now - sent >= send.request.hold + HUNG_AFTER:
        nodes.unresponsive(send.url, now)


def backoff(jitter: Callable[[float, float], float] = random.uniform) -> Generator[float, None, None]:
    """Yields delays that double up to a maximum, each with 50 % jitter."""
    delay = BACKOFF_MIN
    while True:
        yield delay * jitter(0.5, 1.5)
        delay = min(delay * 2, BACKOFF_MAX)


def attempt_timeout(left: float, hold: float, attempts: int = 2) -> float:
    """Returns the timeout of one attempt: a share of the time left, so that other nodes can still be tried."""
    return hold + min(ATTEMPT_TIMEOUT, max(left / attempts, RESPONSE_TIME_MIN), left)


def send(
    nodes: Nodes,
    request: Request,
    budget: float,
    clock: Callable[[], float],
    until: float = math.inf,
    attempts: int = 2,
    began: Optional[float] = None,
    first: Optional[FirstAttempt] = None,
    call: Optional[Call] = None,
) -> Flow[Response]:
    """Sends a request to one node after another, until one completes it.

    ``budget`` is in seconds and excludes the long poll. ``until`` is an absolute deadline, and ``began`` the time at which
    the caller computed it. Raises :class:`Unavailable` when the time is up. An acquire, which has a ``call``, raises that only
    in an outage, and is otherwise rejected.
    """
    began = due = clock() if began is None else began
    window, left = Window(nodes, budget, began + request.hold), budget
    if call is None:
        until = min(until, window.ends)
    gives_up_at = began + request.hold + TIMEOUTS_FOR
    delays = backoff()
    untried = set(nodes.urls)

    # The last error from a node, which explains more than the silence of another one.
    reported: Optional[RateQueueError] = None
    # The result of the last attempt that had enough time for a response, and the last ``too-many-requests``.
    last: Optional[Unavailable] = None
    shed: Optional[Unavailable] = None
    no_effect, connected = True, False
    # A node that responds after a timeout is slow, not hung. Attempts are then prolonged, and may outlast the window.
    timed_out_at: dict[str, float] = {}
    prolonged = False

    def allow_for_delay(expected: float) -> float:
        """Extends the deadlines if the present is later than expected, and returns the present."""
        nonlocal until, gives_up_at
        now = clock()
        if (late := now - expected) > DELAY_MIN:
            allowed = min(late, max(DELAY_MAX - window.lost, 0.0))
            until, gives_up_at = until + allowed, gives_up_at + allowed
            window.exclude(late)
        return now

    while True:
        if first is not None:
            (attempt, sent, reply, _), first = first, None
        else:
            sent = allow_for_delay(due)
            prolonged = any(nodes.responded_at(url) > at for url, at in timed_out_at.items())
            timeout = min(attempt_timeout(math.inf if prolonged else left, request.hold, attempts), until - sent)
            attempt = Send(nodes.first(request.subject), request, max(timeout, ATTEMPT_TIMEOUT_MIN), call)
            try:
                reply = yield attempt
            except GeneratorExit:
                note_cancelled(nodes, attempt, sent, clock())
                raise
        untried.discard(attempt.url)
        if isinstance(reply, Response):
            yield from _note_response(nodes, attempt, sent, reply, clock)
            if reply.status < 300:
                return reply
            failure = reported = responses.error(reply)
            if not isinstance(failure, Unavailable):
                failure._outcome_unknown = not no_effect
                raise failure
            if request.hold and responses.from_gateway(failure):
                raise PollInterrupted(attempt.url, clock() - sent)
            if failure.code == responses.OVERLOADED:
                nodes.shed_at, shed = clock(), failure
            connected, timed_out = True, False
            nodes.move_on(request.subject, attempt.url, untried)
            nodes.schedule_probe(clock())
        else:
            assert isinstance(reply, NoResponse)
            failure, timed_out = _note_silence(nodes, attempt, sent, reply, untried, clock()), reply.timed_out
            if reply.tls_failed:
                reported = failure
            if not reply.unsent:
                connected, request = True, request.without_hold or request

        no_effect = no_effect and failure.no_effect
        if last is None or not timed_out or attempt.timeout > attempt.request.hold + RESPONSE_TIME_MIN:
            last = failure
            if call is not None and timed_out:
                window.add_timeout(attempt.url, max(sent, clock() - PROBE_TIME) if prolonged else sent, clock())
        if call is not None and call.has_fallback and failure.code is None:
            interval = probes.CHECK_INTERVAL_AFTER_TIMEOUT if timed_out else probes.CHECK_INTERVAL
            yield from probes.check_all(nodes, clock, interval)

        ended = allow_for_delay(sent + attempt.timeout)
        if prolonged and timed_out:
            window.ends, timed_out_at = max(window.ends, ended + PROBE_TIME), {}
        if timed_out and call is not None and call.waits and call.has_fallback:
            timed_out_at.setdefault(attempt.url, ended)
        if window.roll(ended) and ended > gives_up_at:
            until = ended
        requested, is_shed = failure.retry_after or 0.0, call is not None and failure is shed
        if call is not None and call.is_queued:
            requested = min(requested, QUEUED_DELAY_MAX)
        if is_shed:
            window.restart(ended + requested)
            request, gives_up_at = request.without_hold or request, ended + requested + TIMEOUTS_FOR
        left = min(window.ends, until) - ended
        spare = min(left - ATTEMPT_TIMEOUT_MIN, math.inf if call is None else call.time_left() - RESPONSE_TIME_MIN)
        if spare <= requested:
            error = _exhausted(nodes, request, last, reported or last, clock() - began, no_effect, connected)
            # The call's timeout may end a window as long as the retry timeout early.
            needed = min(budget, OUTAGE_AFTER) if shed is None else budget
            if call is None or (not is_shed and window.failing_for(ended) >= needed - ATTEMPT_TIMEOUT_MIN):
                raise error
            raise _rejection(call, error, shed) from error

        # After a failure without effect an untried node is tried at once, unless the cluster is overloaded.
        at_once = failure.no_effect and untried and failure is not shed
        jitter = random.uniform(0, SHED_JITTER * min(requested, 1.0))
        delay = 0.0 if at_once else min(requested + max(next(delays), jitter), spare)
        left, due = left - delay, ended + delay
        if is_shed:
            window.restart(due)
            left = budget
        if delay:
            yield Sleep(delay)


def _note_response(nodes: Nodes, attempt: Send, sent: float, reply: Response, clock: Callable[[], float]) -> Flow[None]:
    # A gateway's error is no sign of the node behind it.
    is_from_node = reply.status < 300 or responses.is_problem(reply)
    if is_from_node or reply.status < 500:
        nodes.responded(attempt.url, sent, clock(), works=is_from_node and reply.status < 500)
    if sent >= nodes.failed_back_at:
        yield from probes.follow_hint(nodes, attempt.request.subject, reply.leader, clock)


def _note_silence(
    nodes: Nodes, attempt: Send, sent: float, reply: NoResponse, untried: set[str], now: float
) -> Unavailable:
    """Leaves a node that sent no response, and returns the failure. Raises :class:`PollInterrupted`."""
    url = attempt.url
    if attempt.request.hold and not reply.unsent and not reply.timed_out:
        raise PollInterrupted(url, now - sent)
    nodes.move_on(attempt.request.subject, url, untried)
    # An attempt that ran out of time inside the client does not make a node suspect.
    if not (reply.timed_out and reply.unsent) or nodes.is_silent(url, now):
        nodes.unresponsive(url, now)
    problem = f"Cannot connect to {url}" if reply.unsent else f"No response from {url}"
    return Unavailable(f"{problem}: {reply.reason}", no_effect=reply.unsent)


def _rejection(call: Call, error: Unavailable, shed: Optional[Unavailable]) -> RateQueueError:
    """Builds the error for an acquire whose time is up although there is no outage."""
    cause = shed or error.__cause__
    rejection = (WaitTimeout if call.waits else Rejected)(
        f"The cluster works, but did not decide the acquire in time: {cause}",
        retry_after=BACKOFF_MAX if shed is None else shed.retry_after,
        code=None if shed is None else shed.code,
        status=None if shed is None else shed.status,
        request_id=error.request_id,
    )
    rejection._outcome_unknown = not error.no_effect
    return rejection


def _exhausted(
    nodes: Nodes,
    request: Request,
    last: Unavailable,
    reported: RateQueueError,
    took: float,
    no_effect: bool,
    connected: bool,
) -> Unavailable:
    """Builds the error for a request whose retry budget is spent."""
    parts = [str(reported)] if reported is last else [str(reported), f"Then: {last}"]
    effect = "the request had no effect" if no_effect else "the request may have taken effect"
    parts.append(f"Gave up after {took:.2g} s; {effect}")
    if last.code is None:
        parts.append(f"Check that nodes {'are healthy' if connected else 'are running'} at {', '.join(nodes.urls)}")
    error = Unavailable(
        ". ".join(part.rstrip(".") for part in parts) + ".",
        no_effect=no_effect,
        retry_after=last.retry_after,
        # A code that promises no effect is omitted if an earlier attempt may have had one.
        code=last.code if no_effect or not last.no_effect else None,
        status=last.status,
        request_id=request.headers.get("idempotency-key"),
    )
    error.__cause__ = reported
    return error
