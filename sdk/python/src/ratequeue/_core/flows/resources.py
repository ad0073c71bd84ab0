"""Reads resources into the client's cache, for the local fallback and for wrapped clients."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Any, Optional

from ...errors import AuthError, NotFound, RateQueueError
from .. import admin, responses
from ..effects import Background, Flow, Sleep
from ..limits import FRESH_FOR, RETRY_AFTER, View
from ..log import log, warn_once
from ..state import Core

POLL = 0.005
"""Seconds between two looks at another read. Requests poll, because they may be on different threads and event loops."""
MISSING_FOR = 1.0
"""Seconds for which the requests to a resource that does not exist read it only once."""


def definition(core: Core, resource: str, fresh: bool = False) -> Flow[Optional[View]]:
    """Returns a resource. Unless it must be ``fresh``, only the first use waits for the server."""
    if core.settings.is_off:
        return {"name": resource, "limits": {}}
    if fresh:
        if isinstance((yield from read_limits(core, resource)), NotFound):
            core.known.forget(resource)
    elif core.clock() < core.all_down_until():
        pass  # No node could return it.
    elif resource not in core.known:
        yield from read_limits(core, resource)
    elif core.known.claim_refresh(resource):
        yield Background(functools.partial(read_limits, core, resource))
    return core.known.get(resource)


def limits(core: Core, resource: str) -> Flow[Optional[Mapping[str, Any]]]:
    view = yield from definition(core, resource)
    return None if view is None else view["limits"]


def read_unknown(core: Core, resources: Sequence[str]) -> Flow[None]:
    """Waits until resources are known, or cannot be read. They are read at once, and concurrent requests share the reads."""
    if core.clock() < core.all_down_until():
        return
    unclaimed = list(resources)
    while True:
        # Another request's read may have been cancelled.
        own = list(filter(core.known.claim_first_read, unclaimed))
        unclaimed = [resource for resource in unclaimed if resource not in own]
        for resource in own[1:]:
            yield Background(functools.partial(_read_first, core, resource))
        if own:
            yield from _read_first(core, own[0])
        if not any(map(core.known.is_in_first_read, resources)):
            return
        yield Sleep(POLL)


def _read_first(core: Core, resource: str) -> Flow[None]:
    pause = 0.0
    try:
        if error := (yield from read_limits(core, resource)):
            pause = MISSING_FOR if isinstance(error, NotFound) else FRESH_FOR
            if core.known.get(resource) is None and not isinstance(error, AuthError):
                # The read after the grant is still due.
                core.known.forget(resource)
    finally:
        core.known.end_first_read(resource, pause)


def _read(core: Core, resource: str) -> Flow[View]:
    return responses.view((yield from core.send(admin.RESOURCES.get(resource, "/definition"), 1.0)))


def read_quietly(core: Core, resource: str) -> Flow[None]:
    """Refreshes a resource that only an optimization needs, so that a failure is not worth a warning."""
    try:
        core.known.store((yield from _read(core, resource)))
    except RateQueueError as error:
        log.debug("cannot read the limits of %s: %s", resource, error)


def read_limits(core: Core, resource: str) -> Flow[Optional[RateQueueError]]:
    """Reads a resource into the cache. A failure is logged and returned."""
    try:
        view = yield from _read(core, resource)
    except AuthError as error:
        core.known.expire_in(resource, FRESH_FOR)
        message = "cannot read the limits of %s, which local() and rate-limit headers need: %s"
        warn_once(("limits", resource), message, resource, error)
        return error
    except RateQueueError as error:
        core.known.expire_in(resource, max(RETRY_AFTER, getattr(error, "retry_after", None) or 0.0))
        log.debug("cannot read the limits of %s: %s", resource, error)
        return error
    core.known.store(view)
    core.known.expire_in(resource, FRESH_FOR)
    return None
