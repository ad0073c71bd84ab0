"""Held leases and their renewal, shared by the blocking and the asyncio client.

The user's handle and the background renewer share a :class:`LeaseState`, and the renewer has no reference to the handle. So
an abandoned handle is garbage collected, which stops the renewal and releases the lease.
"""

from __future__ import annotations

import os
import threading
import warnings
import weakref
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Generic, Optional, Protocol, TypeVar
from urllib.parse import unquote

from . import _usage
from ._billing import NOTHING, USAGE_HINT, Bill, Billed, is_served, warn_if_input_is_free
from ._core import wire
from ._core.durations import Duration
from ._core.effects import Flow, MakeFlow
from ._core.feedback import NO_FEEDBACK, Feedback, Observed, Outcome, check_billed, checked
from ._core.flows import Core, Grant, Release
from ._core.log import log, warn_once
from ._core.wire import AcquireRequest, Load
from ._runtime.runner import Runner, Timer
from .errors import LeaseLost, RateQueueError

RENEW_AFTER = 1 / 3
"""Fraction of its remaining time after which a lease is renewed."""
RENEW_DELAY_MIN = 0.01
EXPIRY_DELAY_MIN = 0.001
EXTEND_ATTEMPTS = 3
"""Attempts of an explicit extend that overlaps with a background renewal."""


class Event(Protocol):
    """The common interface of ``threading.Event`` and ``asyncio.Event``."""

    def set(self) -> Any: ...
    def is_set(self) -> bool: ...


E = TypeVar("E", bound=Event)


class LeaseState(Generic[E]):
    """The state that a lease's handle and its renewer share."""

    def __init__(self, runner: Runner, request: AcquireRequest, grant: Grant, lost: E) -> None:
        self.runner = runner
        self.core: Core = runner.core
        self.request = request
        self.grant = grant
        self.lost = lost
        self.ttl_ms: Optional[int] = request.fields.get("ttl_ms")
        self.valid_until = grant.valid_until
        self.released = False
        self.lost_reason = "its TTL ran out before it could be extended"
        self.usage_missing = False
        """True once ``report_from`` was given a response without usage."""
        self.is_waived = False
        """True from a ``throttled`` outcome until a retry succeeds, if the lease has a spend or budgets."""
        self._has_recovered = False
        self._pid = os.getpid()
        self._extends: list[object] = []
        self._latest_extend: Optional[object] = None

        self._lock = threading.RLock()
        self._deferred = NO_FEEDBACK
        self._queued = NO_FEEDBACK
        self._in_flight: Optional[Feedback] = None
        runner.cleanups[self] = self.release

    @property
    def id(self) -> str:
        return self.grant.view.id

    @property
    def inherited(self) -> bool:
        """True in a forked child, which must not use the parent's lease, connections or locks."""
        return self._pid != os.getpid()

    def release(self) -> Flow[bool]:
        self.released = True
        if self._has_recovered:
            return self._release_recovered(self._final_feedback())
        return self.core.release(self.grant.view, self._final_feedback(), self.valid_until, self.lost.is_set())

    def _release_recovered(self, feedback: Feedback) -> Flow[bool]:
        """Releases with the outcome ``ok``. An unacknowledged outcome goes first, so that its pause is not lost."""
        if feedback.outcome != "ok":
            yield from self.core.report(self.grant.view, Feedback(None, feedback.outcome, feedback.retry_after_ms))
        feedback = replace(feedback, outcome="ok", retry_after_ms=None, recovered=True)
        return (yield from self.core.release(self.grant.view, feedback, self.valid_until, self.lost.is_set()))

    def note_outcome(self, outcome: Optional[Outcome]) -> None:
        """Tracks whether a request has succeeded since the provider last throttled the lease."""
        view = self.grant.view
        if self.released or self.inherited or (view.spend is None and not view.budgets):
            return
        with self._lock:
            if outcome == "throttled":
                self.is_waived, self._has_recovered = True, False
            elif outcome == "ok" and self.is_waived:
                self.is_waived, self._has_recovered = False, True
                if self._deferred.billed == NOTHING:
                    # That was the bill of the rejected request.
                    self.set_billed(None)

    def release_in_background(self) -> bool:
        """Hands the release of a fast lease to the runner. Returns False if the caller must wait for the release."""
        if not self.grant.view.fast or self.lost.is_set():
            return False
        feedback = self._final_feedback()
        # A rejection by the provider must take effect before the caller acquires again.
        if feedback.outcome != "ok" or self._deferred.observed:
            return False
        return self.runner.release_in_background(Release(self.grant.view, feedback))

    def _final_feedback(self) -> Feedback:
        with self._lock:
            feedback = self._deferred
            if self._in_flight is not None or self._queued is not NO_FEEDBACK:
                # A background report may lose the race against the release, so the release repeats it.
                unacknowledged = (self._in_flight or NO_FEEDBACK).merged(self._queued)
                feedback = unacknowledged.without_refund(self.request.load).merged(feedback)
        if self.usage_missing and self._deferred.used is None:
            message = "report_from found no usage in the response, so the full load stays charged on %s"
            if self.grant.view.spend is not None and feedback.billed is None:
                message += f". {USAGE_HINT}"
            warn_once(("usage", self.grant.view.resource), message, self.grant.view.resource)
        return feedback

    def begin_release(self) -> Optional[MakeFlow]:
        """Marks the lease as released. Returns the release flow, unless there is nothing to send."""
        self.released = True
        if self.inherited or self not in self.runner.cleanups:
            return None
        if not self.grant.degraded:
            return self.release
        if self.runner.cleanups.pop(self, None) is not None and self.grant.free is not None:
            self.grant.free()
        return None

    def extend(self) -> Flow[bool]:
        """Extends the lease by its TTL. Returns False if another extend overlapped with this one."""
        if self.grant.degraded:
            return True
        this, alone = object(), not self._extends
        self._extends.append(this)
        self._latest_extend = this
        try:
            until = yield from self.core.extend(self.id, self.ttl_ms, self.valid_until)
        finally:
            self._extends.remove(this)
        alone = alone and self._latest_extend is this
        # The server may have applied overlapping extends in either order.
        self.valid_until = until if alone else min(until, self.valid_until)
        return alone

    def add_feedback(self, feedback: Feedback, defer: bool) -> None:
        """Records feedback, and unless it is deferred, starts to send it in the background."""
        if not feedback or self.released or self.grant.degraded or self.inherited:
            return
        with self._lock:
            if defer:
                self._deferred = self._deferred.merged(feedback)
                return
            self._queued = self._queued.merged(feedback)
            if self._in_flight is not None:
                return
            self._in_flight = NO_FEEDBACK
        try:
            self.runner.in_background(self._send_feedback)
        except RuntimeError as error:
            log.debug("feedback for lease %s is left to its release: %s", self.id, error)
            self._in_flight = None

    def set_billed(self, billed: Optional[Billed]) -> None:
        """Replaces the bill of the release. A lease without a spend has none, so an older server never sees the field."""
        if self.grant.view.spend is not None and not (self.released or self.inherited):
            with self._lock:
                self._deferred = replace(self._deferred, billed=billed)

    def add_final_feedback(self, feedback: Feedback) -> None:
        """Defers feedback to the release. Its ``observed`` does not make the caller wait for the release of a fast lease."""
        used, load = feedback.used, self.request.load
        if self.grant.debit is not None and used is not None:
            # Estimates err low, so a local limit that ignored the usage would admit too much.
            self.grant.debit({**load, **used} if isinstance(load, Mapping) and isinstance(used, Mapping) else used)
        self.add_feedback(replace(feedback, observed={}), defer=True)
        with self._lock:
            self._queued = self._queued.merged(Feedback(observed=feedback.observed))

    def _send_feedback(self) -> Flow[None]:
        """Sends queued feedback, one request at a time. Feedback that fails is queued again."""
        applied = True
        while applied:
            with self._lock:
                if self.released or not self._queued:
                    self._in_flight = None
                    return
                self._in_flight = sending = self._queued
                self._queued = NO_FEEDBACK
            applied = False
            try:
                applied = yield from self.core.report(self.grant.view, sending)
            finally:
                with self._lock:
                    if applied:
                        self._in_flight = NO_FEEDBACK
                    else:
                        self._in_flight, self._queued = None, sending.merged(self._queued)


class BaseLease(Generic[E]):
    """The methods of a lease that never block."""

    def __init__(self, runner: Runner, request: AcquireRequest, grant: Grant, lost: E) -> None:
        self._state = LeaseState(runner, request, grant, lost)
        self._renewer = LeaseRenewer(self._state)
        self._tally: Optional[_usage.Tally] = None
        self._bill: Optional[Bill] = None
        self._finalizer = weakref.finalize(self, _on_collected, self._state, self._renewer)
        # The runner's own exit hook releases the lease.
        self._finalizer.atexit = False

    @property
    def id(self) -> str:
        """The lease id."""
        return self._state.id

    @property
    def resource(self) -> str:
        """The name of the resource. For a pool, this is the member that granted the lease."""
        return self._state.grant.view.resource

    @property
    def lane(self) -> str:
        """The lane as text, without percent-encoding."""
        return unquote(self._state.request.fields.get("lane", wire.DEFAULT_LANE))

    @property
    def lost(self) -> E:
        """An event that is set when the lease is lost. A release does not set it."""
        return self._state.lost

    @property
    def released(self) -> bool:
        """True once the release has started."""
        return self._state.released

    @property
    def waited(self) -> float:
        """Seconds spent in the queue."""
        return self._state.grant.view.waited

    @property
    def charged(self) -> Mapping[str, int]:
        """The amount charged to each limit. Empty when :attr:`degraded`."""
        return self._state.grant.view.charged

    @property
    def budgets(self) -> Mapping[str, Mapping[str, int]]:
        """The amounts that the grant charged to budgets, by budget and limit."""
        return self._state.grant.view.budgets or {}

    @property
    def over_budget(self) -> list[str]:
        """The shadow budgets that would have rejected the acquire."""
        return list(self._state.grant.view.over_budget)

    @property
    def spend(self) -> Optional[int]:
        """The price of the load in millionths of the currency, or None if the resource has no prices.

        Once the server has confirmed the release, this is the final spend.
        """
        return self._state.grant.view.spend

    @property
    def degraded(self) -> bool:
        """True if the lease was granted by ``on_unavailable`` instead of the server."""
        return self._state.grant.degraded

    @property
    def fast(self) -> bool:
        """True if a node granted the lease without waiting for a commit, which needs ``"grants": "fast"`` on the resource.

        The end of a block releases such a lease in the background. Do not use its :attr:`fencing_token` for fencing.
        """
        return self._state.grant.view.fast

    @property
    def expires_in(self) -> float:
        """Seconds until the lease expires unless it is extended: 0.0 when lost or released, 31 days when degraded."""
        state = self._state
        left = min(state.valid_until - state.core.clock(), wire.DURATION_MS_MAX / 1000)
        return 0.0 if self.lost.is_set() or self.released or state.inherited else max(0.0, left)

    @property
    def fencing_token(self) -> int:
        """A number higher than that of every earlier lease of the resource; 0 when :attr:`degraded`.

        Pass it to the system that you write to, which should reject any token below the highest it has seen. The tokens
        of a resource with fast grants are unique, but not ordered. Raises :class:`~ratequeue.LeaseLost`. A forked child
        gets the token if the lease was held at the fork.
        """
        self._check_held()
        return self._state.grant.view.fencing_token

    def check(self) -> None:
        """Raises :class:`~ratequeue.LeaseLost` if the lease is lost, released, or belongs to another process."""
        if self._state.inherited:
            raise LeaseLost(
                f"lease {self.id} of {self.resource} belongs to the parent process. Acquire a new lease after the fork."
            )
        self._check_held()

    def _check_held(self) -> None:
        state = self._state
        if state.released:
            raise LeaseLost(
                f"lease {self.id} of {self.resource} was released. Use it inside its block, or acquire again.",
                state="released",
            )
        # A forked child does not see the parent's renewals, so its copy of the deadline is out of date.
        if not self.lost.is_set() and state.core.clock() >= state.valid_until and not state.inherited:
            self.lost.set()
        if self.lost.is_set():
            raise LeaseLost(
                f"lease {self.id} of {self.resource} is lost: {state.lost_reason}. Stop the work and acquire again; "
                "use a longer ttl for work that blocks the process."
            )

    def report(self, used: Load, *, billed: Optional[Mapping[str, int]] = None) -> None:
        """Records the total usage, in the unit of the load. The release sends it to the server.

        Usage below the load is refunded and usage above it is debited. The last report of each dimension counts. Raises
        :class:`~ratequeue.ConfigurationError` for an invalid amount, and :class:`~ratequeue.LeaseLost`; the usage of a lost
        lease is still sent.

        ``billed`` is the complete usage in parts that do not overlap, such as ``{"input": 200, "cache_read": 800}``. It decides
        the :attr:`spend` in place of ``used``, and has no effect without prices. Each report replaces it.
        """
        feedback = Feedback(wire.check_load("used", used))
        self._state.set_billed(None if billed is None else check_billed(billed))
        self._state.add_feedback(feedback, defer=True)
        self.check()

    def report_from(self, response: Any, *, provider: Optional[str] = None) -> Optional[Load]:
        """Reads the usage from a model's response or stream chunk, passes it to :meth:`report`, and returns it.

        Call it on every chunk of a stream; it returns None for one without usage. OpenAI's chat streams include usage only
        with ``stream_options={"include_usage": True}``. ``provider`` selects whether cached tokens count. Raises
        :class:`~ratequeue.LeaseLost`.

        With prices and a load that has ``input``, cached tokens are billed at their own prices. A response or an SDK's exception
        with an HTTP error status bills no tokens. After :meth:`throttled`, a successful response also reports the outcome
        ``"ok"``, so that the retry is billed.
        """
        if self._state.is_waived and is_served(response):
            self._state.note_outcome("ok")
        if self._tally is None:
            self._tally = _usage.Tally()
        used = self._tally.used(self._state.request.load) if self._tally.add(response, provider) else None
        billed = None
        if self.spend is not None:
            self._bill = self._bill or Bill()
            billed = self._bill.add(response, self._state.request.load)
            if self._tally.input:
                warn_if_input_is_free(self.resource, self._state.request.load)
        if used is None:
            self._state.usage_missing = True
            self._state.set_billed(billed)
            self.check()
        else:
            self.report(used, billed=billed)
        return used

    def feedback(
        self,
        *,
        outcome: Optional[Outcome] = None,
        retry_after: Optional[float] = None,
        observed: Optional[Observed] = None,
        used: Optional[Load] = None,
        defer: bool = False,
    ) -> None:
        """Reports how the provider responded. Returns at once, and may be called from any thread.

        ``outcome``: ``"throttled"`` pauses the resource for all clients, for ``retry_after`` seconds if given; ``"failed"`` is
        only counted. ``observed``: the units that the provider has left, by limit name, as a number or as an
        :class:`~ratequeue.Observation`. ``used``: the usage so far; any excess over the load is debited.

        A throttled lease without output costs its budgets nothing. If a retry under the same lease succeeds, pass
        ``outcome="ok"`` or call :meth:`report_from`; :meth:`report` alone cannot tell a retry from the rejected request.

        The report is sent in the background. With ``defer`` it is sent with the release instead, and ``used`` is the final
        usage, as in :meth:`report`. Has no effect on a released or degraded lease. Raises only
        :class:`~ratequeue.ConfigurationError`, for an invalid argument.
        """
        self._state.add_feedback(checked(used, outcome, retry_after, observed), defer)
        self._state.note_outcome(outcome)

    def throttled(self, retry_after: Optional[float] = None) -> None:
        """Reports a 429 from the provider, which pauses the resource. See :meth:`feedback`."""
        self.feedback(outcome="throttled", retry_after=retry_after)

    def release_soon(self) -> None:
        """Releases the lease in the background. Never blocks, so it is safe in any thread, callback or finalizer."""
        state = self._state
        if self._finalizer.detach() is not None and not state.inherited and not state.released:
            state.released = True
            state.runner.call_soon(partial(_release_in_background, state, self._renewer))

    def __repr__(self) -> str:
        flags = {
            "released": self.released,
            "inherited": self._state.inherited,
            "lost": self.lost.is_set(),
            "degraded": self.degraded,
        }
        status = next((name for name, is_set in flags.items() if is_set), "held")
        return f"<{type(self).__name__} {self.id} of {self.resource}, {status}>"

    def _begin_release(self) -> Optional[MakeFlow]:
        make = self._state.begin_release()
        if not self._state.inherited:
            self._renewer.stop()
        if make is None:
            self._finalizer.detach()
        return make

    def _end_release(self, was_held: Optional[bool]) -> None:
        """Records that the release has finished or continues in the background."""
        self._state.runner.cleanups.pop(self._state, None)
        self._finalizer.detach()
        if was_held is False:
            self.lost.set()

    def _extend_flow(self, ttl: Optional[Duration]) -> Flow[None]:
        self.check()
        return self._renewer.extend(None if ttl is None else wire.milliseconds("ttl", ttl, 1))


def _on_collected(state: LeaseState[Any], renewer: LeaseRenewer[Any]) -> None:
    if state.inherited or state not in state.runner.cleanups:
        return
    try:
        state.runner.call_soon(partial(_release_in_background, state, renewer))
    finally:
        warnings.warn(
            f"lease {state.id} of {state.grant.view.resource} was dropped without a release: use a with block, or call "
            "release()",
            ResourceWarning,
            stacklevel=2,
        )


def _release_in_background(state: LeaseState[Any], renewer: LeaseRenewer[Any]) -> None:
    renewer.stop()
    make = state.begin_release()
    if make is not None:
        state.runner.in_background(make)
        state.runner.cleanups.pop(state, None)


class LeaseRenewer(Generic[E]):
    """Extends a lease in the background, and sets its ``lost`` event when that fails."""

    def __init__(self, state: LeaseState[E]) -> None:
        self._state = state
        self._timers: list[Timer] = []
        self._stopped = state.grant.degraded

    def start(self, delay_min: float = 0.0) -> None:
        """Schedules the next renewal, no sooner than ``delay_min``, and the expiry at the current deadline."""
        self._cancel()
        if self._stopped:
            return
        left = self._left()
        self._timers = [self._state.runner.call_later(max(left, EXPIRY_DELAY_MIN), self._on_expiry)]
        if left > 0:
            delay = max(left * RENEW_AFTER, RENEW_DELAY_MIN, delay_min)
            self._timers.append(self._state.runner.call_later(delay, self._on_renewal_due))

    def stop(self) -> None:
        self._stopped = True
        self._cancel()

    def extend(self, ttl_ms: Optional[int]) -> Flow[None]:
        """Extends the lease at the user's request, and raises any failure. ``ttl_ms`` also applies to later renewals."""
        if ttl_ms is not None:
            self._state.ttl_ms = ttl_ms
        # No new renewal starts meanwhile, but one may be in flight, and then its deadline may be the one that applies.
        self._cancel()
        try:
            for _ in range(EXTEND_ATTEMPTS):
                if (yield from self._state.extend()):
                    break
        except LeaseLost as error:
            self._lose(error)
            raise
        finally:
            self.start()

    def _left(self) -> float:
        return self._state.valid_until - self._state.core.clock()

    def _cancel(self) -> None:
        timers, self._timers = self._timers, []
        for timer in timers:
            timer.cancel()

    def _on_expiry(self) -> None:
        left = self._left()
        if left <= 0:
            self._lose(None)
        elif not self._stopped:
            # Timers can fire early: uvloop rounds them to milliseconds, and the clocks differ.
            self._timers.append(self._state.runner.call_later(max(left, EXPIRY_DELAY_MIN), self._on_expiry))

    def _on_renewal_due(self) -> None:
        if self._stopped:
            return
        try:
            self._state.runner.in_background(self._renew)
        except Exception as error:
            # No thread could be started, which may be temporary.
            log.warning("lease %s could not be extended: %s", self._state.id, error)
            self.start()

    def _renew(self) -> Flow[None]:
        try:
            yield from self._state.extend()
        except LeaseLost as error:
            self._lose(error)
        except RateQueueError as error:
            log.info("lease %s could not be extended: %s", self._state.id, error)
            self.start(getattr(error, "retry_after", None) or 0.0)
        else:
            self.start()

    def _lose(self, error: Optional[LeaseLost]) -> None:
        if self._stopped:
            return
        self.stop()
        state = self._state
        if error is not None:
            state.lost_reason = f"the server has ended it ({error.state or error.code})"
        log.warning("lease %s of %s is lost: %s", state.id, state.grant.view.resource, state.lost_reason)
        state.lost.set()
