"""A granted lease, the time until which it is valid, and the progress of the acquire that leads to it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Callable, Optional

from ...errors import LeaseLost, RateQueueError
from .. import polls, responses, retry, wire
from ..backlog import Backlog
from ..effects import Flow
from ..responses import LeaseView
from ..state import Core
from ..wire import AcquireRequest, Response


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
            # A rejection is not retained, so a node may still grant an earlier attempt.
            if self.outcome_unknown and self.lease_id is None and not isinstance(error, LeaseLost):
                return
            self.lease_id = self.lease_id or error._expired_lease
        if not (self.lease_id and isinstance(error, LeaseLost) and error.state == "expired"):
            self.clear()

    def clear(self) -> None:
        """Records that there is nothing to abandon."""
        self.sent, self.lease_id, self.outcome_unknown = False, None, False


def parse_lease(core: Core, request: AcquireRequest, response: Response) -> LeaseView:
    """Parses the lease in the response to an acquire, and routes its later requests to the resource's leader."""
    lease = responses.lease(response)
    if lease.resource not in request.resources:
        raise RateQueueError(
            f"{response.url} returned a lease of {lease.resource!r} for an acquire of {request.name!r}",
            status=response.status,
        )
    leader = core.nodes.first(request.subject)
    core.nodes.prefer(wire.lease_subject(lease.id), leader, core.clock())
    return lease


def extend(core: Core, lease_id: str, ttl_ms: Optional[int], valid_until: float) -> Flow[float]:
    """Extends a lease and returns its new deadline. Raises :class:`LeaseLost` if the server has ended it."""
    budget = max(0.0, valid_until - core.clock())
    # Each attempt gets a third of the time, so that two of three nodes may hang.
    return valid_until_of((yield from core.send(wire.extend(lease_id, ttl_ms), budget, attempts=3)))


def valid_until_of(response: Response) -> float:
    ttl = responses.lease(response).expires_in
    return response.sent + ttl - margin(ttl)
