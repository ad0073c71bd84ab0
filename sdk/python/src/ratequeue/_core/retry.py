"""The retry policy: which node to try next, when, and for how long.

The rules are shared with the other clients and listed in ``sdk/conformance``. A request keeps its idempotency key. After a
transport failure, any 5xx or ``too-many-requests``, it goes to the next node, with exponential backoff and jitter. Once one
attempt may have taken effect, the whole request may have. At an overloaded node (see :mod:`.overload`), an attempt may get
all of the time that is left.

An attempt costs the budget at most its timeout, and a backoff at most its delay. Any more time was spent in this process,
waiting for a connection or behind a busy event loop, and says nothing about the cluster.
"""

from __future__ import annotations

import random
from collections.abc import Generator
from typing import Callable, NamedTuple, Optional

from ..errors import RateQueueError, Unavailable, _Blocked
from . import probes, responses
from .effects import Flow, Reply, Send, Sleep
from .nodes import Nodes
from .wire import NoResponse, Request, Response

BACKOFF_MIN = 0.02
BACKOFF_MAX = 1.0
ATTEMPT_TIMEOUT = 4.0
"""Seconds that one attempt may take, in addition to its long poll."""
ATTEMPT_TIMEOUT_MIN = 0.05
RESPONSE_TIME_MIN = 0.2
"""Shortest timeout of an attempt, unless less time is left. Such a short timeout says nothing about the node."""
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
        nodes.overload.record_late(send.url, now)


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
    until: float = float("inf"),
    attempts: int = 2,
    began: Optional[float] = None,
    first: Optional[FirstAttempt] = None,
    has_fallback: bool = False,
) -> Flow[Response]:
    """Sends a request to one node after another, until one completes it.

    ``budget`` is in seconds and excludes the long poll. ``until`` is an absolute deadline, and ``began`` the time at which
    the caller computed it. Raises the error in the response, :class:`PollInterrupted`, or :class:`Unavailable` when time runs
    out. ``first`` takes the place of the first attempt. With ``has_fallback``, a failed attempt starts a check of all nodes.
    """
    began = due = clock() if began is None else began
    deadline = min(began + request.hold + budget, until)
    left = budget
    delays = backoff()
    untried = set(nodes.urls)

    # The last error from a node, which explains more than the silence of another one.
    reported: Optional[RateQueueError] = None
    # The result of the last attempt that had enough time for a response.
    last: Optional[RateQueueError] = None
    no_effect, connected = True, False
    delay_left = DELAY_MAX

    def allow_for_delay(expected: float) -> float:
        """Extends the deadlines if the present is later than expected, and returns the present."""
        nonlocal deadline, until, delay_left
        now = clock()
        if (late := min(now - expected, delay_left)) > DELAY_MIN:
            deadline, until, delay_left = deadline + late, until + late, delay_left - late
        return now

    while True:
        is_patient = False
        if first is not None:
            (attempt, sent, reply, _), first = first, None
        else:
            sent = allow_for_delay(due)
            url = nodes.first(request.subject)
            # Extends and long polls keep their shares, because a lease or a queue position depends on them.
            is_patient = attempts == 2 and not request.hold and nodes.deserves_patience(url, sent)
            timeout = min(attempt_timeout(left, request.hold, 1 if is_patient else attempts), until - sent)
            attempt = Send(url, request, max(timeout, ATTEMPT_TIMEOUT_MIN))
            try:
                reply = yield attempt
            except GeneratorExit:
                note_cancelled(nodes, attempt, sent, clock())
                raise
        url, timeout = attempt.url, attempt.timeout
        untried.discard(url)

        if isinstance(reply, Response):
            if is_patient and clock() - reply.sent > timeout / 2:
                nodes.overload.record_late(url, clock())
            elif request.is_acquire and _is_decision(reply):
                nodes.overload.record_timely(url)
            # A gateway's error is no sign of the node behind it.
            if reply.status < 500 or not responses.from_gateway(responses.error(reply)):
                nodes.responded(url, sent, clock())
            if sent >= nodes.failed_back_at:
                yield from probes.follow_hint(nodes, request.subject, reply.leader, clock)
            if reply.status < 300:
                return reply
            failure = reported = responses.error(reply)
            if not isinstance(failure, Unavailable):
                failure._outcome_unknown = not no_effect
                raise failure
            if request.hold and responses.from_gateway(failure):
                raise PollInterrupted(url, clock() - sent)
            connected = True
            nodes.move_on(request.subject, url, untried)
            nodes.schedule_probe(clock())
        else:
            assert isinstance(reply, NoResponse)
            if reply.timed_out and not reply.unsent:
                nodes.overload.record_late(url, clock())
            if request.hold and not reply.unsent and not reply.timed_out:
                raise PollInterrupted(url, clock() - sent)
            problem = f"Cannot connect to {url}" if reply.unsent else f"No response from {url}"
            failure = Unavailable(f"{problem}: {reply.reason}", no_effect=reply.unsent)
            if reply.tls_failed:
                reported = failure
            nodes.move_on(request.subject, url, untried)
            nodes.unresponsive(url, clock())
            if not reply.unsent:
                connected = True
                request = request.without_hold or request

        if has_fallback and failure.code is None:
            yield from probes.check_all(nodes, clock)
        no_effect = no_effect and failure.no_effect
        too_short = isinstance(reply, NoResponse) and reply.timed_out and timeout <= request.hold + RESPONSE_TIME_MIN
        if last is None or not too_short:
            last = failure

        ended = allow_for_delay(sent + timeout)
        # The budget runs from the first failure, and long polls do not count against it.
        deadline = min(deadline, ended + left)
        left = deadline - ended
        requested = failure.retry_after or 0.0
        if left - requested <= ATTEMPT_TIMEOUT_MIN:
            raise _exhausted(nodes, request, last, reported or last, clock() - began, no_effect, connected)

        # After a failure without effect an untried node is tried at once, unless the cluster is overloaded.
        at_once = failure.no_effect and untried and failure.code != responses.OVERLOADED
        delay = 0.0 if at_once else min(requested + next(delays), left - ATTEMPT_TIMEOUT_MIN)
        left -= delay
        due = ended + delay
        if delay:
            yield Sleep(delay)


def _is_decision(reply: Response) -> bool:
    """Returns True for a grant, a queue position or a rejection by a limit."""
    if reply.status < 300:
        return True
    error = responses.error(reply)
    return error.budget is not None or (isinstance(error, _Blocked) and error.code != responses.OVERLOADED)


def _exhausted(
    nodes: Nodes,
    request: Request,
    last: RateQueueError,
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
        retry_after=getattr(last, "retry_after", None),
        # A code that promises no effect is omitted if an earlier attempt may have had one.
        code=last.code if no_effect or not getattr(last, "no_effect", False) else None,
        status=last.status,
        request_id=request.headers.get("idempotency-key"),
    )
    error.__cause__ = reported
    return error
