"""The flows of a client (see :mod:`.effects`): acquire, abandon, extend, report and release, and the fallback."""

from __future__ import annotations

import functools
import logging
import random
import threading
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Callable, Optional, TypeVar

from ..errors import AuthError, LeaseLost, NotFound, RateQueueError, Rejected, Unavailable, WaitTimeout
from . import admin, polls, probes, responses, retry, wire
from .backlog import Backlog, Member
from .clock import now
from .deferred import DeferredCleanups, log_lost
from .effects import Background, Flow, Park, Probe, Progress, Reply, Send, Sleep
from .feedback import Feedback, unused
from .limits import FRESH_FOR, RESOURCES_MAX, RETRY_AFTER, LimitsCache, View
from .local import Local, LocalLimiter, enforced
from .log import log, warn_once
from .lru import LruMap
from .nodes import Nodes
from .outbox import OUTBOX
from .placements import Placements
from .polls import PARK_MAX, PARK_MIN
from .resource import open_limits
from .responses import LeaseView
from .retry import PollInterrupted
from .settings import OnUnavailable, Settings
from .split import OnQueued, SplitAcquire
from .wire import AcquireRequest, Request, Response

GRACE = 5.0
"""Seconds by which an acquire may exceed its timeout when nodes are unreachable or slow."""
LAST_POLL = 1.0
"""No new poll starts with less than this many seconds of the grace period left."""
FALLBACK_AFTER = 3.0
"""Seconds of failed attempts after which ``on_unavailable`` applies."""
DOWN_FOR = 5.0
"""Seconds for which ``on_unavailable`` then applies at once to the resource, or to all if no node is reachable."""
RELEASE_FOR = 3.0
"""Seconds for which a release blocks. It then continues in the background."""
CLEANUP_TIMEOUT = 2.0
"""Seconds that an interrupted acquire, an ending event loop and an exiting process wait for their releases."""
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

T = TypeVar("T")

_NOT_RELEASED = "lease %s could not be released and will expire: %s"


def margin(ttl: float) -> float:
    """Returns how many seconds before the server the client treats a lease as expired. Allows 200 ppm of clock drift."""
    return min(ttl / 4, 0.05 + ttl * 0.0004)


@dataclass
class Grant:
    """A lease granted by a node or by the fallback."""

    view: LeaseView
    valid_until: float
    degraded: bool = False
    free: Optional[Callable[[], None]] = None
    """Releases the charge of the local limiter."""
    debit: Optional[Callable[[wire.Load], None]] = None
    """Charges the local limiter with any usage above the load."""
    was_extended: bool = False


@dataclass(eq=False)
class Release:
    """A lease and its final report."""

    lease: LeaseView
    feedback: Feedback
    _item: str = field(default="", init=False)

    @property
    def item(self) -> str:
        """The release as an item of a batch."""
        self._item = self._item or wire.release_item(self.lease.id, self.feedback.fields())
        return self._item


@dataclass(eq=False)
class Attempt:
    """The progress of an acquire, as needed to abandon it."""

    sent: bool = False
    lease_id: Optional[str] = None
    outcome_unknown: bool = False
    backlog: Optional[Backlog] = None
    """Shares its polls while it is parked. Not set if the caller wants the position from each poll."""
    slots_max: int = polls.PER_QUEUE_MAX
    """The most long polls of its queue."""
    was_extended: bool = False
    has_fallback: bool = False
    first: Optional[retry.FirstAttempt] = None
    """The result of the straight path, with which the flow continues."""
    part: Optional[AcquireRequest] = None
    """The request that the other fields describe, if the pool is split."""

    @property
    def needs_cleanup(self) -> bool:
        """True if the server may hold a queue position or a lease for this acquire."""
        return self.lease_id is not None or self.outcome_unknown

    def end(self, request: AcquireRequest, error: RateQueueError) -> None:
        """Records that the server has no lease for the acquire. A grant that has expired stays billed until it is abandoned."""
        if not request.has_given_key:
            self.lease_id = self.lease_id or error._expired_lease
        if not (self.lease_id and isinstance(error, LeaseLost) and error.state == "expired"):
            self.clear()

    def clear(self) -> None:
        """Records that there is nothing to abandon."""
        self.sent, self.lease_id, self.outcome_unknown = False, None, False


class Core:
    """The state that all requests of one client share. Thread-safe."""

    def __init__(self, settings: Settings, clock: Callable[[], float] = now) -> None:
        self.settings = settings
        self.nodes = Nodes(settings.urls)
        self.clock = clock
        self.deferred = DeferredCleanups(clock, settings.retry_timeout)
        self.abandoning: weakref.WeakSet[Attempt] = weakref.WeakSet()
        """The failed acquires whose cleanup is neither deferred nor in the outbox yet."""
        self.known = LimitsCache(clock)
        self.placements = Placements()
        self._stats = LimitsCache(clock)
        """The stats of resources with open quotas, whose pace ``local()`` needs."""
        self._learned: LruMap[Any] = LruMap(RESOURCES_MAX)
        self.batch_disabled_until: dict[tuple[str, str], float] = {}
        """Batch routes that were found to be unsupported, by node URL and path."""
        self._down_until: LruMap[float] = LruMap(RESOURCES_MAX)
        self._last_down_until = float("-inf")
        self._served: LruMap[float] = LruMap(RESOURCES_MAX)
        """When a node last decided an acquire, by resource or pool."""
        self._limiters: LruMap[LocalLimiter] = LruMap(RESOURCES_MAX)
        self._lock = threading.Lock()

    def after_fork(self) -> None:
        """Replaces the locks in a child process, where one that was held during the fork would never be released."""
        self._lock = threading.Lock()
        self._limiters.clear()
        self.known.after_fork()
        self.placements.after_fork()
        self._stats.after_fork()
        self.nodes = Nodes(self.settings.urls)
        self.deferred = DeferredCleanups(self.clock, self.settings.retry_timeout)
        self.abandoning = weakref.WeakSet()

    def send(
        self,
        request: Request,
        budget: Optional[float] = None,
        until: float = float("inf"),
        attempts: int = 2,
        began: Optional[float] = None,
        first: Optional[retry.FirstAttempt] = None,
        has_fallback: bool = False,
    ) -> Flow[Response]:
        """Sends a request with retries, and once more if it was denied and the API key file has changed."""
        budget = self.settings.retry_timeout if budget is None else budget
        key = self.settings.api_key.value if first is None else first.api_key
        try:
            response = yield from retry.send(
                self.nodes, request, budget, self.clock, until, attempts, began, first, has_fallback
            )
        except RateQueueError as denied:
            if denied.status not in (401, 403) or not self.settings.api_key.replaced(key):
                raise
            try:
                response = yield from retry.send(self.nodes, request, budget, self.clock, until, attempts)
            except RateQueueError as error:
                if denied._outcome_unknown:
                    error._outcome_unknown = True
                    if isinstance(error, Unavailable) and error.no_effect:
                        error.no_effect, error.code = False, None
                raise

        for warning in responses.warnings(response):
            _log_warning(request.subject, warning)
        return response

    # Acquire

    def first_send(self, request: AcquireRequest, choice: Optional[OnUnavailable], now: float) -> Optional[Send]:
        """Starts the *straight path*, which takes an immediate grant without a flow. Returns None if the flow is needed.

        The result is the request that :meth:`open` would send first. Its reply goes to :meth:`immediate_grant`.
        """
        choice = self.settings.on_unavailable if choice is None else choice
        budget = self.settings.retry_timeout if request.retry_timeout is None else request.retry_timeout
        if choice != "deny":
            if isinstance(choice, Local) or now < self._down(request, choice):
                return None
            budget = min(budget, FALLBACK_AFTER)
        if now >= self.nodes.probe_at or self.placements.splits(request):
            return None
        http = request.http(0, choice != "deny")
        url = self.nodes.first(http.subject)
        if self.nodes.overload.applies(url, now):
            return None
        return Send(url, http, max(retry.attempt_timeout(budget, 0), retry.ATTEMPT_TIMEOUT_MIN))

    def immediate_grant(self, request: AcquireRequest, attempt: Attempt, reply: Reply) -> Optional[Grant]:
        """Returns the grant in a reply that needs no further step. Any other reply is left to :meth:`open`."""
        if type(reply) is not Response or reply.status != 200 or b'"warnings"' in reply.content:
            return None
        try:
            lease = responses.lease(reply)
        except RateQueueError:
            return None
        now, until = self.clock(), reply.sent + lease.expires_in - margin(lease.expires_in)
        if lease.state != "held" or lease.resource not in request.resources or until - now <= lease.expires_in / 3:
            return None
        self.nodes.responded(reply.url, reply.sent, now)
        if self.nodes.due_suspect(reply.leader, now):
            return None
        attempt.lease_id = lease.id
        if len(self.nodes.urls) > 1 and reply.sent >= self.nodes.failed_back_at:
            self.nodes.granted(request.subject, wire.lease_subject(lease.id), reply.url, reply.leader, now)
        self.nodes.overload.record_timely(reply.url)
        self._record_served(request)
        return Grant(lease, until)

    def open(self, request: AcquireRequest, attempt: Attempt, choice: Optional[OnUnavailable]) -> Flow[Grant]:
        """Acquires a lease, and applies ``on_unavailable`` if the cluster is unavailable."""
        choice = self.settings.on_unavailable if choice is None else choice
        budget = self.settings.retry_timeout if request.retry_timeout is None else request.retry_timeout
        began = self.clock() if attempt.first is None else attempt.first.sent
        if self.nodes.claim_probe(began):
            yield Probe(probes.fail_back(self.nodes, self.clock))
        try:
            if choice == "deny":
                return (yield from self._acquire_or_split(request, attempt, began, budget, wire.HOLD_MS_MAX))
            return (yield from self._acquire_or_fall_back(request, attempt, began, min(budget, FALLBACK_AFTER), choice))
        except RateQueueError:
            yield from self._abandon_in_background(request, attempt)
            raise

    def _acquire_or_fall_back(
        self, request: AcquireRequest, attempt: Attempt, began: float, budget: float, choice: OnUnavailable
    ) -> Flow[Grant]:
        cause: Optional[Unavailable] = None
        is_first = False
        attempt.has_fallback = True
        while True:
            if attempt.first is not None or self.clock() >= self._down(request, choice):
                try:
                    grant = yield from self._acquire_or_split(request, attempt, began, budget, wire.HOLD_MS_FALLBACK)
                except Unavailable as unavailable:
                    cause, is_first = unavailable, self._mark_down(request.name)
                else:
                    for resource in request.resources if isinstance(choice, Local) else ():
                        if self.known.claim_refresh(resource):
                            yield Background(functools.partial(self._read_for_fallback, resource))
                        elif self._claim_stats(resource):
                            yield Background(functools.partial(self._read_stats, resource))
                    return grant

            if is_total := self.clock() < self._all_down():
                # The first node that responds ends the outage for the other resources.
                yield from probes.check_all(self.nodes, self.clock)
            degraded = yield from self._fall_back(request, began, choice, cause)
            if degraded is not None:
                if is_first:
                    how = "with a local limit" if isinstance(choice, Local) else "without a limit"
                    scope = " No node is reachable, so other resources use their outage mode too." if is_total else ""
                    log.warning("%s is unavailable, continuing %s: %s%s", request.name, how, cause, scope)
                # A node may have granted the request too, or may still grant it.
                yield from self._abandon_in_background(request, attempt)
                return degraded

    def _acquire_or_split(
        self, request: AcquireRequest, attempt: Attempt, began: float, budget: float, hold_ms: int
    ) -> Flow[Grant]:
        """Acquires from the cluster. A pool that turns out to have several placements is left to :mod:`.split`."""
        deadline = began + request.wait + GRACE
        if attempt.first is not None or not self.placements.splits(request):
            try:
                return (yield from self._acquire(request, attempt, began, deadline, budget, hold_ms))
            except RateQueueError as error:
                if not self.placements.learn(request, error):
                    raise

        def acquire_part(part: AcquireRequest, seconds: float, on_queued: OnQueued) -> Flow[Grant]:
            attempt.part, attempt.was_extended = part, False
            try:
                return (yield from self._acquire(part, attempt, self.clock(), deadline, seconds, hold_ms, on_queued))
            except RateQueueError:
                yield from self._abandon_in_background(part, attempt)
                attempt.part = None
                raise

        yield from self._abandon_in_background(request, attempt)
        return (
            yield from SplitAcquire(self.placements, self.nodes, self.clock, acquire_part, request, began).run(budget)
        )

    def _acquire(
        self,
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
                started = self.clock() if attempt.first is None else began
                # An overloaded node decides few acquires, so one that it decides at any time of this poll counts.
                # The straight path began before any overload, which may be the timeouts of a node that has just hung.
                was_overloaded = attempt.first is None and self._is_overloaded(request)
                window = float("inf") if was_overloaded else budget - retry.RESPONSE_TIME_MIN
                try:
                    lease, response = yield from self._poll(request, attempt, hold_ms, budget, deadline)
                    if lease.state == "held":
                        if waiter is not None:
                            polls.SLOTS.leave(waiter)
                        return (yield from self._confirm(request, attempt, lease, response.sent))
                except PollInterrupted as error:
                    # Check at once: the lease may have been granted meanwhile.
                    interrupted, hold_ms = error, 0
                    continue
                except LeaseLost as error:
                    if requeues == REQUEUES_MAX or not self._may_requeue(request, waiter, error, began):
                        raise
                    assert waiter is not None
                    polls.SLOTS.leave(waiter)
                    request.renew(self.clock() - began)
                    waiter, hold_ms, requeues = None, 0, requeues + 1
                    continue
                except Unavailable as error:
                    if not self._serves_others(request, error, started, window):
                        raise
                    failing_since, hold_ms = min(failing_since, started), 0
                    yield Sleep(self._overload_backoff(request, error, failing_since, deadline))
                    continue
                failing_since = float("inf")
                if lease.deferred and request.wait <= 0:
                    message = f"{request.name}: the grant arrived late, its load no longer fits, and timeout is 0."
                    raise Rejected(message, retry_after=lease.retry_after)
                if self.clock() > deadline - LAST_POLL:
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
                    yield from self._park(request, attempt, waiter, lease, hold_ms, began + request.wait)
                if not waiter.has_slot:
                    hold_ms = 0
                elif polls.SLOTS.active > POLLS_MANY:
                    hold_ms = hold_ms_max
        finally:
            if waiter is not None:
                polls.SLOTS.leave(waiter)

    def _may_requeue(
        self, request: AcquireRequest, waiter: Optional[polls.Waiter], error: LeaseLost, began: float
    ) -> bool:
        """Returns True if the server dropped a waiter because this process was silent, and it may queue again."""
        now = self.clock()
        was_silent = waiter is not None and now - waiter.polled_at > SILENT_AFTER
        is_dropped = error.state in ("cancelled", "lapsed")
        return was_silent and is_dropped and not request.has_given_key and now < began + request.wait

    def _park(
        self,
        request: AcquireRequest,
        attempt: Attempt,
        waiter: polls.Waiter,
        lease: LeaseView,
        hold_ms: int,
        wait_ends: float,
    ) -> Flow[None]:
        """Waits until a parked waiter has a slot, or its next poll is due."""
        left, is_crowded = wait_ends - self.clock(), polls.SLOTS.parked > PARKED_MANY
        if is_crowded and left > 0 and attempt.backlog is not None and attempt.backlog.is_enabled:
            yield from attempt.backlog.wait(waiter, Member(lease.id, request.item), wait_ends)
            return
        rarely = is_crowded or (lease.retry_after > 2 * PARK_MAX and hold_ms >= PARK_MAX * 1000)
        waiter.is_notified = False
        yield Park(waiter, min(PARK_MAX if rarely else PARK_MIN, left if left > 0 else PARK_MIN / 4))

    def _serves_others(self, request: AcquireRequest, error: Unavailable, started: float, window: float) -> bool:
        """Returns True if nodes kept deciding other acquires of the resource while this one failed, so there is no outage."""
        with self._lock:
            served = self._served.get(request.name, float("-inf"))
        is_recent = served > max(started, self.clock() - window)
        return is_recent and error.code != wire.FEATURE_NOT_ENABLED

    def _overload_backoff(self, request: AcquireRequest, error: Unavailable, since: float, deadline: float) -> float:
        """Returns the delay before an acquire that failed in an overload is repeated. Raises if its time is up."""
        delay = (error.retry_after or 0.0) + random.uniform(0, retry.BACKOFF_MAX)
        message = f"{request.name}: the nodes are completing other acquires of this client, but not this one: {error}"
        if request.wait <= 0:
            raise Rejected(message, retry_after=delay) from error
        if not (error.code == responses.OVERLOADED and error.no_effect):
            deadline = min(deadline, since + OVERLOAD_FOR)
        if self.clock() + delay > deadline - LAST_POLL:
            raise WaitTimeout(message, retry_after=delay) from error
        return delay

    def _poll(
        self, request: AcquireRequest, attempt: Attempt, hold_ms: int, budget: float, deadline: float
    ) -> Flow[tuple[LeaseView, Response]]:
        """Sends the acquire once, with retries, and records in ``attempt`` what it may have created."""
        attempt.sent = True
        try:
            first, attempt.first = attempt.first, None
            now = self.clock() if first is None else first.sent
            # The process may have been busy until after the deadline, and the node still needs time to respond.
            until = min(max(deadline, now + LAST_POLL), now + hold_ms / 1000 + budget)
            http = request.http(hold_ms, attempt.has_fallback)
            response = yield from self.send(
                http, budget, until, began=now, first=first, has_fallback=attempt.has_fallback
            )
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
                self._record_served(request)
            if has_ended or not attempt.needs_cleanup:
                attempt.end(request, error)
            raise

        try:
            lease = self._lease(request, response)
        except LeaseLost as error:
            attempt.end(request, error)
            raise
        except RateQueueError:
            # The response is unusable, but the node may have granted the lease.
            attempt.outcome_unknown = True
            raise
        attempt.lease_id = lease.id
        self._record_served(request)
        return lease, response

    def _record_served(self, request: AcquireRequest) -> None:
        with self._lock:
            self._served.store(request.name, self.clock())

    def _lease(self, request: AcquireRequest, response: Response) -> LeaseView:
        """Parses the lease in the response to an acquire, and routes its later requests to the resource's leader."""
        lease = responses.lease(response)
        if lease.resource not in request.resources:
            raise RateQueueError(
                f"{response.url} returned a lease of {lease.resource!r} for an acquire of {request.name!r}",
                status=response.status,
            )
        leader = self.nodes.first(request.subject)
        self.nodes.prefer(wire.lease_subject(lease.id), leader, self.clock())
        return lease

    def _confirm(self, request: AcquireRequest, attempt: Attempt, lease: LeaseView, sent: float) -> Flow[Grant]:
        """Determines until when a granted lease is valid.

        The server reports the time left when it responds, and the response may be delayed, so the client counts from when it
        sent the successful attempt. After a long poll little of that time may be left, and the lease is extended first.
        """
        until = sent + lease.expires_in - margin(lease.expires_in)
        left = until - self.clock()
        if left < lease.expires_in / 3:
            extend = wire.extend(lease.id, request.fields.get("ttl_ms"))
            attempt.was_extended = True
            try:
                until = _valid_until((yield from self.send(extend, left / 2 if left > 0 else 1.0)))
            except Unavailable:
                if left <= 0:
                    raise
        if until <= self.clock():
            raise LeaseLost(f"{lease.resource}: the lease expired before it could be used. Use a longer ttl.")
        return Grant(lease, until, was_extended=attempt.was_extended)

    def abandon(self, request: AcquireRequest, attempt: Attempt, budget: float) -> Flow[None]:
        """Releases the queue position or the unused lease that an acquire may have created.

        A known lease enters the outbox at once, because the flow may never finish, and a waiter that is granted later is billed.
        """
        request = attempt.part or request
        if (lease_id := attempt.lease_id) is None:
            return self._while_abandoning(attempt, self._abandon_by_key(request, attempt, budget))
        release = self._unused_release(request, lease_id, attempt.was_extended)
        self.abandoning.discard(attempt)
        return self._release_abandoned(release, attempt, budget)

    def _while_abandoning(self, attempt: Attempt, flow: Flow[None]) -> Flow[None]:
        self.abandoning.add(attempt)
        try:
            yield from flow
        finally:
            self.abandoning.discard(attempt)

    def _unused_release(self, request: AcquireRequest, lease_id: str, was_extended: bool) -> Release:
        lease = LeaseView(lease_id, request.name, "waiting", 0, {}, 0.0, 0.0, 0, 0.0)
        release = Release(lease, unused(request, was_extended))
        # A key that the caller chose may be in use again by the time of a retry.
        if not request.has_given_key:
            OUTBOX.add(self, release, request.lane)
        return release

    def _abandon_by_key(self, request: AcquireRequest, attempt: Attempt, budget: float) -> Flow[None]:
        """Abandons an acquire without a response. The same idempotency key returns the lease, if there is one."""
        began = self.clock()
        if not attempt.sent or (self._is_overloaded(request) and (yield from self._defer(request, began))):
            return
        try:
            attempt.lease_id = yield from self._find(request, budget)
        except Unavailable as error:
            if not (yield from self._defer(request, began)):
                log.debug("cannot abandon the acquire of %s: %s", request.name, error)
        except AuthError as error:
            log_lost([request], error)
        if attempt.lease_id is not None:
            yield from self.abandon(request, attempt, budget)

    def _find(self, request: AcquireRequest, budget: float, response: Optional[Response] = None) -> Flow[Optional[str]]:
        """Repeats an acquire, unless a batch has its ``response``, and returns the lease id. Raises if that is unknown."""
        try:
            response = response or (yield from self.send(request.cleanup(), budget))
            if response.status >= 300:
                raise responses.error(response)
            return self._lease(request, response).id
        except (Unavailable, AuthError):
            raise
        except RateQueueError as error:
            if request.has_given_key or error._expired_lease is None:
                log.debug("nothing to abandon for %s: %s", request.name, error)
                return None
            return error._expired_lease

    def _is_overloaded(self, request: AcquireRequest) -> bool:
        return self.nodes.overload.applies(self.nodes.first(request.subject), self.clock())

    def _defer(self, request: AcquireRequest, began: float) -> Flow[bool]:
        """Leaves a cleanup by key to :mod:`.deferred`. Returns False if that does not accept it."""
        if not self.deferred.add(request, began):
            return False
        if self.deferred.flows_wanted():
            yield Background(self.send_deferred, in_thread=True)
        return True

    def send_deferred(self) -> Flow[None]:
        return self.deferred.run(self._abandon_all, self._is_overloaded)

    def _abandon_all(self, requests: list[AcquireRequest], budget: float) -> Flow[list[AcquireRequest]]:
        """Abandons acquires by key, in batches if possible. Returns those for which no node responded."""
        try:
            items = yield from self._repeat_batch(requests, budget)
        except Unavailable:
            return requests
        failed: list[AcquireRequest] = []
        denied: list[AcquireRequest] = []
        groups: dict[str, list[Release]] = {}
        for index, request in enumerate(requests):
            item = items[index] if items else None
            try:
                if failed and item is None:
                    failed.append(request)
                elif lease_id := (yield from self._find(request, budget, item)):
                    release = self._unused_release(request, lease_id, was_extended=False)
                    groups.setdefault(wire.lease_subject(lease_id), []).append(release)
            except Unavailable:
                failed.append(request)
            except AuthError:
                denied.append(request)
        log_lost(denied, "the API key was denied")
        for releases in groups.values():
            try:
                yield from self.resend(releases, budget)
            except Unavailable:
                for release in releases:
                    OUTBOX.retry(release.lease.id)
        return failed

    def _repeat_batch(self, requests: list[AcquireRequest], budget: float) -> Flow[Optional[list[Response]]]:
        """Returns the response to each acquire, or None if they must be sent separately."""
        if len(requests) == 1:
            return None
        batch = wire.batch(wire.ACQUIRE_BATCH, requests[0].subject, [request.item for request in requests])
        try:
            return responses.batch_items((yield from self.send(batch, budget)), len(requests))
        except RateQueueError as error:
            if isinstance(error, Unavailable) and error.status != 501:
                raise
            return None

    def _release_abandoned(self, release: Release, attempt: Attempt, budget: float) -> Flow[None]:
        try:
            yield from self._release(release.lease, release.feedback, budget, quiet=True)
        except Unavailable:
            OUTBOX.retry(release.lease.id)
        attempt.clear()

    def _abandon_in_background(self, request: AcquireRequest, attempt: Attempt) -> Flow[None]:
        # abandon() would defer this cleanup too, but only after a thread or task had been started for it.
        may_defer = attempt.outcome_unknown and attempt.lease_id is None and self._is_overloaded(request)
        if attempt.needs_cleanup and not (may_defer and (yield from self._defer(request, self.clock()))):
            self.abandoning.add(failed := replace(attempt))
            yield Background(functools.partial(self.abandon, request, failed, self.settings.retry_timeout))
        attempt.clear()

    # Fallback

    def _down(self, request: AcquireRequest, choice: OnUnavailable) -> float:
        """Returns the time until which ``on_unavailable`` applies at once to an acquire."""
        with self._lock:
            own, total = self._down_until.get(request.name, float("-inf")), self._all_down()
        # An acquire that the fallback would only fail tries the nodes, one of which may return in time.
        return total if total > own and self._can_fall_back(request, choice) else own

    def _can_fall_back(self, request: AcquireRequest, choice: OnUnavailable) -> bool:
        if not isinstance(choice, Local):
            return True
        load = wire.without_reservation(request.load)
        return any((found := self._limiter(name, choice)) and found.can_grant(load) for name in request.resources)

    def _all_down(self) -> float:
        """Returns the time until which it applies at once for all resources: an acquire has failed, and so have all nodes."""
        if self.clock() >= self._last_down_until:
            return float("-inf")
        return min(self._last_down_until, self.nodes.all_unreachable_at() + DOWN_FOR)

    def _mark_down(self, resource: str) -> bool:
        """Records a failed acquire. Returns True if it begins an outage."""
        with self._lock:
            now = self.clock()
            is_first = now >= max(self._down_until.get(resource, now), self._all_down())
            self._last_down_until = now + DOWN_FOR
            self._down_until.store(resource, self._last_down_until)
        return is_first

    def _fall_back(
        self, request: AcquireRequest, began: float, choice: OnUnavailable, cause: Optional[Unavailable]
    ) -> Flow[Optional[Grant]]:
        """Grants without the server. Returns None if it waited until the cluster may be tried again."""
        if not isinstance(choice, Local):
            return _degraded(request, request.resources[0], 0.0, None)

        unavailable = f"{request.name}: the cluster is unavailable"
        limiters = {name: found for name in request.resources if (found := self._limiter(name, choice)) is not None}
        if not limiters:
            raise cause or Unavailable(
                f"{unavailable} and the limits are unknown. Retry later, or pass limits to local()."
            )

        until = began + min(request.wait, max(self._wait_max(name, request) for name in limiters))
        while True:
            wait = float("inf")
            for name, limiter in limiters.items():
                # A local limiter refunds nothing, so it would keep a reservation.
                delay, charged = limiter.acquire(wire.without_reservation(request.load), self.clock())
                if delay <= 0:
                    grant = _degraded(request, name, self.clock() - began, functools.partial(limiter.release, charged))
                    return replace(grant, debit=functools.partial(limiter.debit, charged))
                wait = min(wait, delay)
            if wait == float("inf"):
                raise cause or Unavailable(
                    f"{unavailable} and the load exceeds this process's share. Retry later, or use a larger fraction."
                )

            if request.wait <= 0:
                raise Rejected(f"{unavailable} and the local limit is exhausted.", retry_after=wait)
            left = until - self.clock()
            if left <= 0:
                raise WaitTimeout(f"{unavailable} and the wait for the local limit timed out.", retry_after=wait)

            down_for = self._down(request, choice) - self.clock()
            if down_for <= 0:
                return None
            yield Sleep(min(wait, left, down_for))

    def _limiter(self, resource: str, choice: Local) -> Optional[LocalLimiter]:
        """Returns the local limiter of a resource, or None if its limits are unknown."""
        limits = enforced(resource, self.known.get(resource) or {}, self._stats.get(resource) or {}, choice.limits)
        if not limits:
            return None
        with self._lock:
            limiter = self._limiters.get(resource) or LocalLimiter()
            self._limiters.store(resource, limiter)
            limiter.resize(limits, choice.fraction)
        return limiter

    def _read_for_fallback(self, resource: str) -> Flow[None]:
        yield from self._read_limits(resource)
        if self._claim_stats(resource):
            yield from self._read_stats(resource)

    def _claim_stats(self, resource: str) -> bool:
        return bool(open_limits(self.known.get(resource) or {})) and self._stats.claim_refresh(resource)

    def _read_stats(self, resource: str) -> Flow[None]:
        try:
            stats = responses.view((yield from self.send(admin.stats(resource), 1.0)))
        except RateQueueError as error:
            log.debug("cannot read the pace of %s: %s", resource, error)
        else:
            self._stats.store({"name": resource, "limits": stats.get("limits")})

    def _wait_max(self, resource: str, request: AcquireRequest) -> float:
        """Returns the seconds for which a resource, as last known, lets a request wait."""
        view = self.known.get(resource) or {}
        wait_ms_max = (view.get("queue") or {}).get("max_wait_ms")
        is_uncapped = request.has_timeout and view.get("uncapped_waits")
        return float("inf") if wait_ms_max is None or is_uncapped else wait_ms_max / 1000

    # Resources

    def learned(self, resource: str, make: Callable[[], T]) -> T:
        """Returns the object in which wrapped clients collect what they learn about a resource."""
        with self._lock:
            found: T = self._learned.get(resource) or make()
            self._learned.store(resource, found)
        return found

    def resource(self, resource: str, fresh: bool = False) -> Flow[Optional[View]]:
        """Returns a resource. Unless it must be ``fresh``, only the first use waits for the server."""
        if fresh:
            if isinstance((yield from self._read_limits(resource)), NotFound):
                # The next acquire may create it from a template.
                self.known.forget(resource)
        elif self.clock() < self._all_down():
            pass  # No node could return it.
        elif resource not in self.known:
            yield from self._read_limits(resource)
        elif self.known.claim_refresh(resource):
            yield Background(functools.partial(self._read_limits, resource))
        return self.known.get(resource)

    def read_unknown(self, resources: Sequence[str]) -> Flow[bool]:
        """Reads the resources that were not read before. Returns True if one of them does not exist."""
        if self.clock() < self._all_down():
            return False
        is_missing = False
        for resource in resources:
            if resource not in self.known and (error := (yield from self._read_limits(resource))):
                # The read after the grant is still due.
                if self.known.get(resource) is None and not isinstance(error, AuthError):
                    self.known.forget(resource)
                if not isinstance(error, NotFound):
                    return False
                is_missing = True
        return is_missing

    def read_quietly(self, resource: str) -> Flow[None]:
        """Refreshes a resource that only an optimization needs, so that a failure is not worth a warning."""
        try:
            self.known.store(responses.view((yield from self.send(admin.RESOURCES.get(resource), 1.0))))
        except RateQueueError as error:
            log.debug("cannot read the limits of %s: %s", resource, error)

    def limits(self, resource: str) -> Flow[Optional[Mapping[str, Any]]]:
        view = yield from self.resource(resource)
        return None if view is None else view["limits"]

    def _read_limits(self, resource: str) -> Flow[Optional[RateQueueError]]:
        """Reads a resource into the cache. A failure is logged and returned."""
        try:
            view = responses.view((yield from self.send(admin.RESOURCES.get(resource), 1.0)))
        except AuthError as error:
            self.known.expire_in(resource, FRESH_FOR)
            message = "cannot read the limits of %s, which local() and rate-limit headers need: %s"
            warn_once(("limits", resource), message, resource, error)
            return error
        except RateQueueError as error:
            self.known.expire_in(resource, max(RETRY_AFTER, getattr(error, "retry_after", None) or 0.0))
            log.debug("cannot read the limits of %s: %s", resource, error)
            return error
        self.known.store(view)
        self.known.expire_in(resource, FRESH_FOR)
        return None

    # Held leases

    def extend(self, lease_id: str, ttl_ms: Optional[int], valid_until: float) -> Flow[float]:
        """Extends a lease and returns its new deadline. Raises :class:`LeaseLost` if the server has ended it."""
        budget = max(0.0, valid_until - self.clock())
        # Each attempt gets a third of the time, so that two of three nodes may hang.
        return _valid_until((yield from self.send(wire.extend(lease_id, ttl_ms), budget, attempts=3)))

    def report(self, lease: LeaseView, feedback: Feedback) -> Flow[bool]:
        """Sends feedback about a held lease. Returns False if it was not applied and should go with the release."""
        budget = min(self.settings.retry_timeout, RELEASE_FOR)
        while feedback:
            try:
                yield from self.send(wire.report(lease.id, feedback.fields()), budget)
                return True
            except RateQueueError as error:
                if not _rejects_feedback(error):
                    log.debug("feedback for lease %s is left to its release: %s", lease.id, error)
                    return False
                feedback = self._reduce(lease, feedback, error)
        return False

    def release(self, lease: LeaseView, feedback: Feedback, valid_until: float, lost: bool = False) -> Flow[bool]:
        """Releases a lease, and returns False if it had already been lost. ``lost`` means that this was already logged.

        Never raises, because the work is done. Retries end when the lease expires, unless there is feedback, which the
        server still applies to an expired lease. The outbox takes over a release that decides a bill, and any other after
        the retry timeout.
        """
        budget = self.settings.retry_timeout
        if not feedback:
            budget = min(budget, max(1.0, valid_until - self.clock() + 1.0))
        until = self.clock() + budget
        try:
            return (yield from self._release(lease, feedback, min(budget, RELEASE_FOR), lost))
        except Unavailable as error:
            if OUTBOX.retry(lease.id, error.retry_after or 0.0):
                return not lost
            start = self.clock() + (error.retry_after or 0.0)
            if until - start > retry.RESPONSE_TIME_MIN:
                yield Background(
                    functools.partial(self._release_later, lease, feedback, start, until, lost, valid_until)
                )
            elif not lost:
                OUTBOX.retry_until(self, Release(lease, feedback), valid_until)
                log.warning(_NOT_RELEASED, lease.id, error)
        return not lost

    def release_all(self, releases: Sequence[Release]) -> Flow[None]:
        """Releases leases of one group, in one batch if possible. Failures are logged, not raised."""
        left = list(releases)
        try:
            yield from self._release_many(left, self.settings.retry_timeout, quiet=False)
        except Unavailable as error:
            if left := [release for release in left if not OUTBOX.retry(release.lease.id)]:
                for release in left:
                    OUTBOX.retry_until(self, release, self.clock() + release.lease.expires_in)
                others = f" and {len(left) - 1} more" if len(left) > 1 else ""
                log.warning(_NOT_RELEASED, left[0].lease.id + others, error)

    def resend(self, releases: Sequence[Release], seconds: float) -> Flow[None]:
        """Repeats releases of one group, whose leases may have expired meanwhile. Raises :class:`Unavailable`."""
        return self._release_many(list(releases), seconds, quiet=True)

    def _release_many(self, left: list[Release], seconds: float, quiet: bool) -> Flow[None]:
        """Sends releases, and removes each from the list once a node has responded to it."""
        if len(left) > 1:
            left[:] = yield from self._release_batch(left, seconds)
        while left:
            yield from self._release(left[0].lease, left[0].feedback, seconds, quiet)
            del left[0]

    def _release_batch(self, releases: list[Release], seconds: float) -> Flow[list[Release]]:
        """Returns the releases that did not simply succeed. Repeating each alone is safe, and handles its error."""
        subject = wire.lease_subject(releases[0].lease.id)
        request = wire.batch(wire.RELEASE_BATCH, subject, [release.item for release in releases])
        try:
            response = yield from self.send(request, seconds)
        except RateQueueError as error:
            if isinstance(error, Unavailable) and error.status != 501:
                raise
            return releases
        left = []
        for release, item in zip(releases, responses.batch_objects(response, len(releases))):
            for warning in responses.warnings_in(item):
                _log_warning(subject, warning)
            if item.get("status") == 200 and (
                item.get("state") in ("released", "cancelled") or release.feedback.unused
            ):
                OUTBOX.remove(release.lease.id)
                if isinstance(item.get("spend"), int):
                    release.lease.spend = item["spend"]
            else:
                left.append(release)
        return left

    def _release(self, lease: LeaseView, feedback: Feedback, seconds: float, quiet: bool) -> Flow[bool]:
        """Releases a lease, dropping any feedback that the server rejects. Raises :class:`Unavailable` after ``seconds``."""
        until = self.clock() + seconds
        level = logging.DEBUG if quiet else logging.WARNING
        while True:
            try:
                response = yield from self.send(wire.release(lease.id, feedback.fields()), seconds, until)
            except LeaseLost as error:
                if error.code == "lease-not-found":
                    OUTBOX.lose(lease.id, "the server no longer knows the lease")
                    return True
                OUTBOX.remove(lease.id)
                log.log(level, "lease %s ended before its work did: %s", lease.id, error)
                return False
            except RateQueueError as error:
                if feedback and _rejects_feedback(error):
                    feedback = self._reduce(lease, feedback, error)
                    continue
                if isinstance(error, Unavailable):
                    raise
                if not OUTBOX.lose(lease.id, error):
                    log.log(level, _NOT_RELEASED, lease.id, error)
                return True

            OUTBOX.remove(lease.id)
            if lease.spend is not None:
                lease.spend = responses.final_spend(response, lease.spend)
            state = responses.release_state(response)
            if state in (None, "released", "cancelled") or feedback.unused:
                return True
            log.log(level, "lease %s ended before its work did (%s)", lease.id, state)
            return False

    def _release_later(
        self, lease: LeaseView, feedback: Feedback, start: float, until: float, lost: bool, valid_until: float
    ) -> Flow[None]:
        if start > self.clock():
            yield Sleep(max(0.0, start - self.clock()))
        try:
            yield from self._release(lease, feedback, until - start, lost)
        except Unavailable as error:
            if not lost:
                OUTBOX.retry_until(self, Release(lease, feedback), valid_until)
            log.log(logging.DEBUG if lost else logging.WARNING, _NOT_RELEASED, lease.id, error)

    def _reduce(self, lease: LeaseView, feedback: Feedback, error: RateQueueError) -> Feedback:
        """Returns rejected feedback without its most likely cause, and logs what was dropped."""
        rest = feedback.reduced()
        dropped = " and ".join(name for name in feedback.fields() if name not in rest.fields())
        if feedback.observed:
            # The report may name a limit that was removed.
            self.known.invalidate(lease.resource)
        message = "the server rejected the feedback for %s; continuing without %s: %s"
        warn_once(("feedback", lease.resource, dropped), message, lease.resource, dropped, error)
        return rest


def _log_warning(subject: Optional[str], warning: str) -> None:
    # A capped TTL is reported by every renewal, and by every instance of a template.
    key = warning if warning.startswith("ttl_ms is capped") else (subject, warning)
    warn_once(key, "server warning (%s): %s", subject, warning)


def _valid_until(response: Response) -> float:
    ttl = responses.lease(response).expires_in
    return response.sent + ttl - margin(ttl)


def _degraded(request: AcquireRequest, resource: str, waited: float, free: Optional[Callable[[], None]]) -> Grant:
    view = LeaseView(f"degraded.{request.key}", resource, "held", 0, {}, float("inf"), waited, 0, 0.0)
    return Grant(view, float("inf"), degraded=True, free=free)


def _rejects_feedback(error: RateQueueError) -> bool:
    """Returns True if the request might succeed with less feedback."""
    return not isinstance(error, (LeaseLost, AuthError, Unavailable))
