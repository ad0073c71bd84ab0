"""Held leases and their renewal, shared by the blocking and the asyncio client.

The user's handle and the background renewer share a :class:`LeaseState`, and the renewer has no reference to the handle. So
an abandoned handle is garbage collected, which stops the renewal and releases the lease.

Whatever ends a lease, :meth:`LeaseState.end` builds its one final report. Only the sender of that report differs:

    a block, ``release()``, a response that ends or fails    the caller, or for a background release the runner
    ``release_soon()``, a finalizer, an idle response        the runner, so the caller takes no lock
    the end of the event loop or of the process              the runner's cleanup
"""

from __future__ import annotations

import contextlib
import os
import threading
import warnings
import weakref
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Callable, Generic, Optional, Protocol, TypeVar, cast
from urllib.parse import unquote

from . import _usage
from ._billing import NOTHING, USAGE_HINT, Bill, is_served, seconds_in, warn_if_input_is_free
from ._core import wire
from ._core.durations import Duration
from ._core.effects import Flow
from ._core.feedback import NO_FEEDBACK, Ending, Feedback, Observed, Outcome, check_billed, checked, unused
from ._core.flows import grants, releasing
from ._core.flows.grants import Grant
from ._core.flows.releasing import Release
from ._core.log import log, warn_once
from ._core.outbox import OUTBOX
from ._core.state import Core
from ._core.wire import AcquireRequest, Load
from ._remaining import LimitStatus, parse
from ._runtime import resender  # noqa: F401  # It serves the outbox.
from ._runtime.collector import is_collecting
from ._runtime.runner import SWEEP_INTERVAL, Runner, Timer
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

    def __init__(self, runner: Runner, request: AcquireRequest, grant: Grant, lost: Optional[E]) -> None:
        self.runner = runner
        self.core: Core = runner.core
        self.request = request
        self.grant = grant
        self._events: list[Any] = [] if lost is None else [lost]
        self.ttl_ms: Optional[int] = request.fields.get("ttl_ms")
        self.valid_until = grant.valid_until
        self.released = False
        self.lost_reason = "its TTL ran out before it could be extended"
        self.usage_missing = False
        """True once ``report_from`` was given a response without usage."""
        self.is_waived = False
        """True from a ``throttled`` outcome until a retry succeeds, if the lease has a spend or budgets."""
        self.read_response: Optional[Callable[[Ending], Feedback]] = None
        """For the lease of an HTTP request: returns the feedback in what has passed of the response."""
        self.timers: list[Callable[[], object]] = []
        """Functions that cancel the lease's timers."""
        self.handle: Optional[weakref.ref[Any]] = None
        self._ending: Ending = "closed"
        self._release: Optional[Release] = None
        self._has_recovered = self._has_succeeded = False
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
    def lost(self) -> E:
        if not self._events:
            # If two threads get here, both use the first event.
            self._events.append(threading.Event())
        return cast(E, self._events[0])

    @property
    def is_billed(self) -> bool:
        return self.grant.view.is_billed

    @property
    def is_lost(self) -> bool:
        return bool(self._events) and self.lost.is_set()

    @property
    def inherited(self) -> bool:
        """True in a forked child, which must not use the parent's lease, connections or locks."""
        return self._pid != os.getpid()

    def begin_release(self, ending: Ending = "closed") -> bool:
        """Returns True if the caller must now send the release. The first ``ending`` counts."""
        if is_collecting():
            self.release_soon(ending)
            return False
        if not self._mark(ending):
            return False
        timers, self.timers = self.timers, []
        for cancel in timers:
            cancel()
        return True

    def release_soon(self, ending: Ending = "closed") -> None:
        """Leaves the release to the runner. Takes no lock, and never blocks."""
        if not (self.released or self.inherited) and self._mark(ending):
            with contextlib.suppress(RuntimeError):  # Without a thread, the release remains a cleanup.
                self.runner.call_soon(self._start_release)

    def _mark(self, ending: Ending) -> bool:
        if not self.released:
            self._ending, self.released = ending, True
        return self in self.runner.cleanups and not self.inherited

    def _start_release(self) -> None:
        if self.begin_release():
            if not self.hand_over(wait=True):
                self.runner.in_background(self.release)
            self.runner.cleanups.pop(self, None)

    def end(self) -> Release:
        """Ends the lease in this process, and returns its final report. Idempotent."""
        self.released = True
        with self._lock:
            if self._release is None:
                self._release = Release(self.grant.view, self._final_feedback())
                self.read_response = None
                _open.pop(self.handle, None)
                self.handle = None
                if self.grant.degraded:
                    self._settle_locally(self._release.feedback)
                elif self.grant.view.is_billed or self._release.feedback.spend is not None:
                    OUTBOX.add(self.core, self._release, self.request.lane)
                else:
                    OUTBOX.note(self.core, self._release, self.valid_until)
        if self.grant.degraded:
            self.grant.view.settle({})
        return self._release

    def hand_over(self, wait: bool) -> bool:
        """Ends the lease. Returns True if the caller need not run :meth:`release`, as for a fast lease without ``wait``."""
        release = self.end()
        # A rejection by the provider must take effect before the caller acquires again.
        is_urgent = release.feedback.outcome != "ok" or self._has_recovered or self._deferred.observed
        may_defer = self.grant.view.fast or self.core.settings.background_release
        if wait or is_urgent or not may_defer or self.is_lost or self.grant.degraded:
            return self.grant.degraded
        return self.runner.release_in_background(release)

    def release(self) -> Flow[None]:
        """Ends the lease at once, and returns the flow that sends its report."""
        return self._send(self.end())

    def _send(self, release: Release) -> Flow[None]:
        if self.grant.degraded:
            return
        if self._has_recovered and (earlier := self._unsent()).outcome != "ok":
            # The release has the outcome ok, so the earlier one goes first. Otherwise its pause would be lost.
            pause = Feedback(None, earlier.outcome, earlier.retry_after_ms)
            yield from releasing.report(self.core, release.lease, pause)
        was_held = yield from releasing.release(
            self.core, release.lease, release.feedback, self.valid_until, self.is_lost
        )
        if not was_held:
            with contextlib.suppress(RuntimeError):  # The event's loop has ended.
                self.lost.set()

    def _settle_locally(self, feedback: Feedback) -> None:
        grant, load = self.grant, self.request.load
        used = feedback.counted if feedback.counted and feedback.counted_window_ms is None else feedback.used
        if grant.debit is not None and used is not None:
            grant.debit({**load, **used} if isinstance(load, Mapping) and isinstance(used, Mapping) else used)
        if grant.free is not None:
            grant.free()

    def note_outcome(self, outcome: Optional[Outcome]) -> None:
        """Tracks whether a request has succeeded since the provider last throttled the lease, or failed."""
        if outcome is not None:
            self._has_succeeded = outcome == "ok"
        if self.released or self.inherited or not self.grant.view.is_billed:
            return
        with self._lock:
            if outcome == "throttled":
                self.is_waived, self._has_recovered = True, False
            elif outcome == "ok" and self.is_waived:
                self.is_waived, self._has_recovered = False, True
                if self._deferred.billed == NOTHING:
                    # That was the bill of the rejected request.
                    self.set_bill(NO_FEEDBACK)

    def _unsent(self) -> Feedback:
        with self._lock:
            if self._in_flight is None and self._queued is NO_FEEDBACK:
                return self._deferred
            # A background report may lose the race against the release, so the release repeats it.
            unacknowledged = (self._in_flight or NO_FEEDBACK).merged(self._queued)
            return unacknowledged.without_refund(self.request.load).merged(self._deferred)

    def _final_feedback(self) -> Feedback:
        if self._ending == "unused":
            return unused(self.request, self.grant.was_extended, "ok" if self.read_response is None else "failed")
        feedback = self._unsent()
        if self.read_response is not None:
            try:
                feedback = feedback.merged(self.read_response(self._ending))
            except Exception:
                log.exception("cannot read the usage of lease %s, so its load stays charged", self.id)
        if self._has_recovered:
            feedback = replace(feedback, outcome="ok", retry_after_ms=None, states_ok=True)
        elif self._has_succeeded:
            feedback = replace(feedback, states_ok=True)
        if self.usage_missing and self._deferred.used is None:
            message = "report_from found no usage in the response, so the full load stays charged on %s"
            if self.grant.view.spend is not None and feedback.billed is None:
                message += f". {USAGE_HINT}"
            warn_once(("usage", self.grant.view.resource), message, self.grant.view.resource)
        return feedback

    def extend(self) -> Flow[bool]:
        """Extends the lease by its TTL. Returns False if another extend overlapped with this one."""
        if self.grant.degraded:
            return True
        self.grant.was_extended = True
        this, alone = object(), not self._extends
        self._extends.append(this)
        self._latest_extend = this
        try:
            until = yield from grants.extend(self.core, self.id, self.ttl_ms, self.valid_until)
        finally:
            self._extends.remove(this)
        alone = alone and self._latest_extend is this
        # The server may have applied overlapping extends in either order.
        self.valid_until = until if alone else min(until, self.valid_until)
        return alone

    def add_feedback(self, feedback: Feedback, defer: bool) -> None:
        """Records feedback, and unless it is deferred, starts to send it in the background."""
        if not feedback or self.released or self.inherited:
            return
        with self._lock:
            if defer or self.grant.degraded:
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

    def set_bill(self, bill: Feedback) -> None:
        """Replaces the bill of the release. A lease without a spend has none."""
        if self.grant.view.spend is not None and not (self.released or self.inherited):
            with self._lock:
                self._deferred = replace(
                    self._deferred, billed=bill.billed, estimated=bill.estimated, estimated_part=bill.estimated_part
                )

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
                applied = yield from releasing.report(self.core, self.grant.view, sending)
            finally:
                with self._lock:
                    if applied:
                        self._in_flight = NO_FEEDBACK
                    else:
                        self._in_flight, self._queued = None, sending.merged(self._queued)


class BaseLease(Generic[E]):
    """The methods of a lease that never block."""

    def __init__(self, runner: Runner, request: AcquireRequest, grant: Grant, lost: Optional[E]) -> None:
        self._state = LeaseState(runner, request, grant, lost)
        self._renewer = LeaseRenewer(self._state)
        self._tally: Optional[_usage.Tally] = None
        self._bill: Optional[Bill] = None
        self._enclosing: Optional[weakref.ref[BaseLease[Any]]] = None
        """The lease of the block around this one's."""
        self._state.timers.append(self._renewer.stop)
        self._state.handle = weakref.ref(self, _on_collected)
        _open[self._state.handle] = self._state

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
        return unquote(self._state.request.lane)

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
    def limits(self) -> Mapping[str, LimitStatus]:
        """The quota that remained after the grant. Reading it sends no request. Empty when :attr:`degraded`.

        The keys are the resource's limits, ``lane:LIMIT`` for the lane's ceilings, and ``budget:NAME:LIMIT`` for enforced
        budgets.
        """
        return parse(self._state.grant.view.ratelimit, self._state.grant.view.ratelimit_policy)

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
        return 0.0 if self._state.is_lost or self.released or state.inherited else max(0.0, left)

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
        if not self._state.is_lost and state.core.clock() >= state.valid_until and not state.inherited:
            self.lost.set()
        if self._state.is_lost:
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
        self._state.set_bill(NO_FEEDBACK if billed is None else Feedback(billed=check_billed(billed)))
        self._state.add_feedback(feedback, defer=True)
        self.check()

    def report_from(self, response: Any, *, provider: Optional[str] = None) -> Optional[Load]:
        """Reads the usage from a model's response or stream chunk, passes it to :meth:`report`, and returns it.

        Call it on every chunk of a stream; it returns None for one without usage. OpenAI's chat streams include usage only
        with ``stream_options={"include_usage": True}``. ``provider`` selects whether cached tokens count. Raises
        :class:`~ratequeue.LeaseLost`.

        With prices and a load that has ``input``, cached tokens, service tiers and searches are billed at their own prices. A
        load with ``seconds`` gets the length of a transcription. A response or an SDK's exception with an HTTP error status bills
        no tokens. After :meth:`throttled`, a successful response also reports the outcome ``"ok"``, so that the retry is billed.
        """
        if self._state.is_waived and is_served(response):
            self._state.note_outcome("ok")
        if self._tally is None:
            self._tally = _usage.Tally()
        state, load = self._state, self._state.request.load
        used = self._tally.used(load) if self._tally.add(response, provider) else None
        if used is None and isinstance(load, Mapping) and "seconds" in load:
            seconds = seconds_in(_usage.unwrap(response))
            used = None if seconds is None else {**load, "seconds": seconds}
        if used is None:
            state.usage_missing = True
        else:
            state.add_feedback(Feedback(wire.check_load("used", used)), defer=True)
        if self.spend is not None:
            bill = self._bill = self._bill or Bill()
            state.set_bill(bill.add(response, load))
            if self._tally.input:
                warn_if_input_is_free(self.resource, load)
        self.check()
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
        only counted; ``"ok"`` goes with the release, and lets an open quota rise.
        ``observed``: the units that the provider has left, by limit name, as a number or as an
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
        self._state.release_soon()

    def __repr__(self) -> str:
        flags = {
            "released": self.released,
            "inherited": self._state.inherited,
            "lost": self._state.is_lost,
            "degraded": self.degraded,
        }
        status = next((name for name, is_set in flags.items() if is_set), "held")
        return f"<{type(self).__name__} {self.id} of {self.resource}, {status}>"

    def _extend_flow(self, ttl: Optional[Duration]) -> Flow[None]:
        self.check()
        return self._renewer.extend(None if ttl is None else wire.milliseconds("ttl", ttl, 1))


_open: dict[Optional[weakref.ref[Any]], LeaseState[Any]] = {}
"""The leases that have not ended, by their handles."""


def _on_collected(handle: weakref.ref[Any]) -> None:
    state = _open.pop(handle, None)
    if state is None or state.released or state.inherited:
        return
    try:
        state.release_soon()
    finally:
        warnings.warn(
            f"lease {state.id} of {state.grant.view.resource} was dropped without a release: use a with block, or call "
            "release()",
            ResourceWarning,
            stacklevel=2,
        )


class LeaseRenewer(Generic[E]):
    """Extends a lease in the background, and sets its ``lost`` event when that fails."""

    def __init__(self, state: LeaseState[E]) -> None:
        self._state = state
        self._timers: list[Timer] = []
        self._first_ttl = 0.0
        self._stopped = state.grant.degraded

    def watch(self) -> None:
        """Starts the renewal of a new lease. One with a long TTL gets its timers only if it outlives the runner's sweep."""
        self._first_ttl = self._left()
        if self._stopped or self._first_ttl < 10 * SWEEP_INTERVAL:
            self.start()
        else:
            self._state.runner.watch(self, self._start_late)

    def _start_late(self) -> None:
        self.start(elapsed=self._first_ttl - self._left())

    def start(self, delay_min: float = 0.0, elapsed: float = 0.0) -> None:
        """Schedules the next renewal, no sooner than ``delay_min``, and the expiry at the current deadline."""
        self._cancel()
        if self._stopped:
            return
        left = self._left()
        self._timers = [self._state.runner.call_later(max(left, EXPIRY_DELAY_MIN), self._on_expiry)]
        if left > 0:
            delay = max((left + elapsed) * RENEW_AFTER - elapsed, RENEW_DELAY_MIN, delay_min)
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

    def expire(self) -> None:
        """Makes the lease expire at once. That frees its capacity, and its release can still correct the bill."""
        self.stop()
        self._state.lost.set()
        with contextlib.suppress(RuntimeError):  # Without a thread, it expires after its TTL.
            self._state.runner.in_background(self._shorten)

    def _shorten(self) -> Flow[None]:
        state = self._state
        try:
            yield from grants.extend(state.core, state.id, 1, state.valid_until)
        except RateQueueError as error:
            log.debug("lease %s expires after its TTL: %s", state.id, error)

    def _left(self) -> float:
        return self._state.valid_until - self._state.core.clock()

    def _cancel(self) -> None:
        self._state.runner.young.pop(self, None)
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
        if self._stopped or self._state.released:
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
        if self._stopped or self._state.released:
            return
        self.stop()
        state = self._state
        if error is not None:
            state.lost_reason = f"the server has ended it ({error.state or error.code})"
        log.warning("lease %s of %s is lost: %s", state.id, state.grant.view.resource, state.lost_reason)
        state.lost.set()
