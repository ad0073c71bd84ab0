"""Reads resources into the client's cache, for the local fallback and for wrapped clients."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Any, Optional

from ...errors import AuthError, NotFound, RateQueueError
from .. import admin, responses
from ..effects import Background, Flow
from ..limits import FRESH_FOR, RETRY_AFTER, View
from ..log import log, warn_once
from ..state import Core


def definition(core: Core, resource: str, fresh: bool = False) -> Flow[Optional[View]]:
    """Returns a resource. Unless it must be ``fresh``, only the first use waits for the server."""
    if core.settings.is_off:
        return {"name": resource, "limits": {}}
    if fresh:
        if isinstance((yield from read_limits(core, resource)), NotFound):
            # The next acquire may create it from a template.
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


def read_unknown(core: Core, resources: Sequence[str]) -> Flow[bool]:
    """Reads the resources that were not read before. Returns True if one of them does not exist."""
    if core.clock() < core.all_down_until():
        return False
    is_missing = False
    for resource in resources:
        if resource not in core.known and (error := (yield from read_limits(core, resource))):
            # The read after the grant is still due.
            if core.known.get(resource) is None and not isinstance(error, AuthError):
                core.known.forget(resource)
            if not isinstance(error, NotFound):
                return False
            is_missing = True
    return is_missing


def read_quietly(core: Core, resource: str) -> Flow[None]:
    """Refreshes a resource that only an optimization needs, so that a failure is not worth a warning."""
    try:
        core.known.store(responses.view((yield from core.send(admin.RESOURCES.get(resource), 1.0))))
    except RateQueueError as error:
        log.debug("cannot read the limits of %s: %s", resource, error)


def read_limits(core: Core, resource: str) -> Flow[Optional[RateQueueError]]:
    """Reads a resource into the cache. A failure is logged and returned."""
    try:
        view = responses.view((yield from core.send(admin.RESOURCES.get(resource), 1.0)))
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
