"""An acquire from a pool whose members have several placements. ``docs/clients/protocol.md`` states the rule.

Each part of the pool (see :mod:`.placements`) gets an ordinary acquire under a new key. Only one is open at a time, and one
that fails is abandoned like any other, so exactly one resource is charged.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Sequence
from typing import Callable, Generic, Optional, Protocol, TypeVar

from ..errors import AuthError, LeaseLost, NotFound, RateQueueError, Rejected, Unavailable, WaitTimeout
from . import wire
from .effects import Flow, Probe, Send
from .log import log
from .nodes import Nodes
from .outage import OUTAGE_AFTER, RESPONSE_TIME_MIN
from .placements import PROBE_INTERVAL, UNKNOWN, Part, Placements, Queue, choose, is_better
from .responses import LeaseView
from .wire import AcquireRequest, Request, Response

LAST_TRY_MIN = 1.0
"""Seconds that a call gives a placement which was already down, when no other is left."""
REJECTION_FRESH_FOR = 1.0
MOVE_AFTER = 3.0
MOVES_MAX = 5
PLACEMENT_DOWN = "placement-down"
"""The code of a failure because only members that the call has left out are reachable."""
_LIMIT_CODES = ("limit-exceeded", "paused")


class _Grant(Protocol):
    view: LeaseView


G = TypeVar("G", bound=_Grant)
OnQueued = Callable[[LeaseView], Flow[None]]
"""Runs after each response that has a queue position. Its error ends the acquire."""


class _Move(RateQueueError):
    def __init__(self, target: Part) -> None:
        super().__init__("the waiter moves to another placement")
        self.target = target


class SplitAcquire(Generic[G]):
    """One call. ``acquire`` takes the request for a part and a retry budget, and abandons the request if it fails."""

    def __init__(
        self,
        placements: Placements,
        nodes: Nodes,
        clock: Callable[[], float],
        acquire: Callable[[AcquireRequest, float, OnQueued], Flow[G]],
        request: AcquireRequest,
        began: float,
    ) -> None:
        self._placements, self._nodes, self._clock, self._acquire = placements, nodes, clock, acquire
        self._request, self._began = request, began
        self._parts: list[Part] = []
        self._refusals: dict[Part, RateQueueError] = {}
        """The parts that neither grant nor queue this call. Each is asked once, which also bounds the new splits."""
        self._failures: dict[Part, Unavailable] = {}
        """The parts that were unavailable since the call last had a queue position."""
        self._stalled = 0.0
        """The seconds that those have cost."""
        self._had_effect = self._is_last_round = False
        self._moves = 0

    def run(self, budget: float) -> Flow[G]:
        """Raises :class:`Unavailable` only if no placement works. ``budget`` is the retry timeout."""
        while True:
            self._parts = self._placements.split(self._request.resources)
            yield from self._probe()
            parts, seconds = self._usable(), min(budget, OUTAGE_AFTER)
            if not parts:
                parts, seconds = self._last_round(budget)
            if grant := (yield from self._round(parts, seconds)):
                return grant

    def _usable(self) -> list[Part]:
        left = [part for part in self._parts if part not in self._refusals and part not in self._failures]
        return [part for part in left if self._placements.is_up(part.placement)]

    def _last_round(self, budget: float) -> tuple[list[Part], float]:
        """Returns the parts to try although they are down, and the seconds for each. Raises if the call is over."""
        if refusals := [error for part, error in self._refusals.items() if part in self._parts]:
            raise min(refusals, key=_retry_after)
        own = [part.placement for part in self._parts]
        if any(map(self._placements.is_up, self._placements.of(self._request.whole_pool).difference(own))):
            message = f"{self._request.name}: the placement {', '.join(own)} is unavailable."
            kind = WaitTimeout if self._request.wait > 0 else Rejected
            raise kind(message, code=PLACEMENT_DOWN, retry_after=PROBE_INTERVAL)

        parts = self._parts
        seconds = (budget - self._stalled) / len(parts)
        if seconds <= RESPONSE_TIME_MIN:
            parts = [part for part in parts if part not in self._failures]
        if self._failures and (self._is_last_round or not parts):
            error = next(iter(self._failures.values()))
            if self._had_effect and error.no_effect:
                error.no_effect, error.code = False, None
            raise error
        self._is_last_round = True
        return parts, max(seconds, min(budget, LAST_TRY_MIN))

    def _round(self, parts: Sequence[Part], seconds: float) -> Flow[Optional[G]]:
        """Tries the parts in order, and then waits in one. Returns None after a mismatch, or if that one refuses or fails."""
        may_wait, full = self._request.wait > 0, []
        for part in parts:
            queue = self._queue(part)
            # The server grants nothing ahead of this client's own waiters.
            is_full = bool(queue.waiters) and self._clock() < queue.rejected_at + REJECTION_FRESH_FOR
            if may_wait and (is_full or len(parts) == 1):
                full.append(part)
                continue
            if queue.waiters:
                # The next calls need not wait for this one's rejection.
                queue.rejected_at = self._clock()
            try:
                if grant := (yield from self._send(part, 0, seconds)):
                    queue.free_at = self._clock()
                    return grant
                if part in self._refusals and self._refusals[part].code == "placement-mismatch":
                    return None
            except Rejected as error:
                if error.code in _LIMIT_CODES:
                    queue.record_rejection(error.code, error.retry_after or 0.0, self._clock())
                if may_wait:
                    full.append(part)
                else:
                    self._refusals[part] = error
                if error.code not in _LIMIT_CODES:
                    # An overloaded node would have to relay the tries of the other parts.
                    if not may_wait:
                        raise
                    break
        return (yield from self._wait(self._choose(full), seconds)) if full else None

    def _wait(self, part: Part, seconds: float) -> Flow[Optional[G]]:
        while True:
            queue, since = self._queue(part), self._clock()
            left = self._request.wait_left(since - self._began)
            try:
                queue.waiters.add(self)
                grant = yield from self._send(part, left, seconds)
            except _Move as move:
                part, self._moves = move.target, self._moves + 1
                continue
            finally:
                queue.waiters.discard(self)
            if grant:
                queue.record_grant(self._clock())
                grant.view.waited += since - self._began
            return grant

    def _send(self, part: Part, wait: float, seconds: float) -> Flow[Optional[G]]:
        """Acquires from one part. Returns None after recording a failure or a refusal. A try may raise :class:`Rejected`."""
        request, since = self._request.for_part(part.resources, wait), self._clock()
        try:
            grant = yield from self._acquire(request, seconds, functools.partial(self._on_queued, part, since))
        except Unavailable as error:
            self._failures[part], self._stalled = error, self._stalled + seconds
            self._had_effect = self._had_effect or not error.no_effect
            if self._placements.mark_down(part.placement, self._clock()):
                log.warning("pools skip the placement %s until it responds again: %s", part.placement, error)
            return None
        except (_Move, AuthError, LeaseLost, WaitTimeout):
            raise
        except RateQueueError as error:
            if self._placements.learn(request, error):
                # A member was recreated elsewhere, so the next round has other parts.
                self._is_last_round = False
            else:
                self._placements.mark_up(part.placement)
            # An unknown member fails the call, as in any pool. A known one may be missing while its region is restored.
            is_missing = isinstance(error, NotFound) and part.placement == UNKNOWN
            if not error.budget and (is_missing or (isinstance(error, Rejected) and not wait)):
                raise
            self._refusals[part] = error
            return None
        self._record_lease(part, grant.view)
        return grant

    def _on_queued(self, part: Part, since: float, lease: LeaseView) -> Flow[None]:
        self._record_lease(part, lease)
        self._failures.clear()
        self._stalled, self._had_effect, self._is_last_round = 0.0, True, False
        yield from self._probe()
        own, now = self._queue(part), self._clock()
        own.record_waiter(lease.retry_after, now)
        if (
            lease.deferred
            or self._moves == MOVES_MAX
            or not since + MOVE_AFTER <= now < self._began + self._request.wait
        ):
            return
        others = [other for other in self._usable() if other != part]
        if better := [
            each for each in others if is_better(self._queue(each), own, lease.position, lease.retry_after, now)
        ]:
            raise _Move(self._choose(better))

    def _record_lease(self, part: Part, lease: LeaseView) -> None:
        """A lease's id names its placement, which corrects the entry of a member that was recreated elsewhere."""
        placement = lease.id.rpartition(".")[0]
        self._placements.record(part.resources, placement)
        self._placements.mark_up(placement)

    def _queue(self, part: Part) -> Queue:
        return self._placements.queue(part, self._request)

    def _choose(self, parts: Sequence[Part]) -> Part:
        return parts[choose([self._queue(part) for part in parts], self._clock())]

    def _probe(self) -> Flow[None]:
        for part in self._parts:
            if self._placements.claim_probe(part.placement, self._clock()):
                yield Probe(_check(self._placements, self._nodes, part))


def _check(placements: Placements, nodes: Nodes, part: Part) -> Flow[None]:
    """Reads a lease that does not exist. That needs the placement's group, has no effect, and works with any API key."""
    subject = wire.resource_subject(part.resources[0])
    url = nodes.first(subject)
    reply = yield Send(url, Request("GET", f"/v1/leases/{part.placement}.{'0' * 20}"), PROBE_INTERVAL)
    if isinstance(reply, Response) and reply.status < 500 and reply.status != 429:
        placements.mark_up(part.placement)
    else:
        nodes.move_on(subject, url)


def _retry_after(error: RateQueueError) -> float:
    retry_after: Optional[float] = getattr(error, "retry_after", None)
    return math.inf if retry_after is None else retry_after
