"""Grants leases without the server during an outage, as ``on_unavailable`` selects."""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Callable, Optional

from ...errors import RateQueueError, Rejected, Unavailable, WaitTimeout
from .. import admin, responses, wire
from ..effects import Background, Flow, Sleep
from ..local import Local
from ..log import log
from ..resource import open_limits
from ..responses import LeaseView
from ..settings import OnUnavailable
from ..state import Core
from ..wire import AcquireRequest
from .grants import Grant
from .resources import read_limits


def applies_until(core: Core, request: AcquireRequest, choice: OnUnavailable) -> float:
    """Returns the time until which ``on_unavailable`` applies at once to an acquire."""
    own, total = core.down_until(request.name), core.all_down_until()
    # An acquire that the fallback would only fail tries the nodes, one of which may return in time.
    return total if total > own and _can_fall_back(core, request, choice) else own


def _can_fall_back(core: Core, request: AcquireRequest, choice: OnUnavailable) -> bool:
    if not isinstance(choice, Local):
        return True
    load = wire.without_reservation(request.load)
    return any((found := core.limiter(name, choice)) and found.can_grant(load) for name in request.resources)


def fall_back(
    core: Core, request: AcquireRequest, began: float, choice: OnUnavailable, cause: Optional[Unavailable]
) -> Flow[Optional[Grant]]:
    """Grants without the server. Returns None if it waited until the cluster may be tried again."""
    if not isinstance(choice, Local):
        return _degraded(request, request.resources[0], 0.0, None)

    unavailable = f"{request.name}: the cluster is unavailable"
    limiters = {name: found for name in request.resources if (found := core.limiter(name, choice)) is not None}
    if not limiters:
        raise cause or Unavailable(f"{unavailable} and the limits are unknown. Retry later, or pass limits to local().")

    until = began + min(request.wait, max(core.wait_max(name, request, float("inf")) for name in limiters))
    while True:
        wait = float("inf")
        for name, limiter in limiters.items():
            # A local limiter refunds nothing, so it would keep a reservation.
            delay, charged = limiter.acquire(wire.without_reservation(request.load), core.clock())
            if delay <= 0:
                grant = _degraded(request, name, core.clock() - began, functools.partial(limiter.release, charged))
                return replace(grant, debit=functools.partial(limiter.debit, charged))
            wait = min(wait, delay)
        if wait == float("inf"):
            raise cause or Unavailable(
                f"{unavailable} and the load exceeds this process's share. Retry later, or use a larger fraction."
            )

        if request.wait <= 0:
            raise Rejected(f"{unavailable} and the local limit is exhausted.", retry_after=wait)
        left = until - core.clock()
        if left <= 0:
            raise WaitTimeout(f"{unavailable} and the wait for the local limit timed out.", retry_after=wait)

        down_for = applies_until(core, request, choice) - core.clock()
        if down_for <= 0:
            return None
        yield Sleep(min(wait, left, down_for))


def _degraded(request: AcquireRequest, resource: str, waited: float, free: Optional[Callable[[], None]]) -> Grant:
    view = LeaseView(f"degraded.{request.key}", resource, "held", 0, {}, float("inf"), waited, 0, 0.0)
    return Grant(view, float("inf"), degraded=True, free=free)


def refresh(core: Core, request: AcquireRequest) -> Flow[None]:
    """Reads in the background the limits and the paces that a local fallback would need, if they are due."""
    for resource in request.resources:
        if core.known.claim_refresh(resource):
            yield Background(functools.partial(_read_for_fallback, core, resource))
        elif _claim_stats(core, resource):
            yield Background(functools.partial(_read_stats, core, resource))


def _read_for_fallback(core: Core, resource: str) -> Flow[None]:
    yield from read_limits(core, resource)
    if _claim_stats(core, resource):
        yield from _read_stats(core, resource)


def _claim_stats(core: Core, resource: str) -> bool:
    return bool(open_limits(core.known.get(resource) or {})) and core.stats.claim_refresh(resource)


def _read_stats(core: Core, resource: str) -> Flow[None]:
    try:
        stats = responses.view((yield from core.send(admin.stats(resource), 1.0)))
    except RateQueueError as error:
        log.debug("cannot read the pace of %s: %s", resource, error)
    else:
        core.stats.store({"name": resource, "limits": stats.get("limits")})
