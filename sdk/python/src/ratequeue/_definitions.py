"""Writes a resource or a template, and falls back to a preset's 0.2.0 definition for a cluster without adaptive limits."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Callable, Optional

from ._core import admin, wire
from ._core.effects import Flow
from ._core.flows import Core
from ._core.log import warn_once
from ._core.resource import OPEN_QUOTA, is_adaptive
from ._core.wire import Request, Response
from ._providers.profiles import data
from .errors import ConfigurationError, Unavailable

FEATURE_WAIT = 3.0
"""Seconds for which a preset waits for the feature level, which a cluster raises shortly after it starts."""
_NEEDED = "RateQueue 0.3.0 at feature level 5"

Definition = Mapping[str, Any]


def expand_limit(entry: Mapping[str, Any], quota: int) -> dict[str, Any]:
    """Returns a limit of a preset with its quota."""
    limit = {**entry, "quota": quota}
    if "burst_ms" in limit:
        limit["burst"] = max(1, quota * limit.pop("burst_ms") // limit["window_ms"])
    return limit


def put(
    core: Core, kind: admin.Collection, name: str, definition: Definition, build: Callable[[Definition], Request]
) -> Flow[Response]:
    """Sends the request that ``build`` makes of a definition."""
    if isinstance(definition, Mapping) and (
        definition.get("plan") or (kind is admin.TEMPLATES and "match" not in definition)
    ):
        # Plans need a later feature level, so their rejection is no reason to fall back.
        return core.send(build(definition))
    return _write(definition, lambda body: _put(core, name, body, build))


def patch(core: Core, changes: Definition, build: Callable[[Definition], Request]) -> Flow[Response]:
    """Sends the request that ``build`` makes of a merge patch."""
    return _write(changes, lambda body: core.send(build(body)))


def _write(body: Definition, send: Callable[[Definition], Flow[Response]]) -> Flow[Response]:
    """Sends a body, and again without ``preset_burst`` to a server before 0.4.0."""
    try:
        return (yield from send(body))
    except ConfigurationError as error:
        if not (wire.rejects_field(error, "preset_burst") and isinstance(body.get("limits"), Mapping)):
            raise
    older = copy.deepcopy(dict(body))
    for limit in older["limits"].values():
        if isinstance(limit, dict):
            limit.pop("preset_burst", None)
    return (yield from send(older))


def _put(core: Core, name: str, definition: Definition, build: Callable[[Definition], Request]) -> Flow[Response]:
    request = build(definition)
    if _recognize(definition) is None:
        return (yield from core.send(request))
    try:
        try:
            return (yield from core.send(request, min(FEATURE_WAIT, core.settings.retry_timeout)))
        except Unavailable as error:
            if error.code == wire.FEATURE_NOT_ENABLED or core.settings.retry_timeout <= FEATURE_WAIT:
                raise
            return (yield from _resend(core, request, error))
    except (Unavailable, ConfigurationError) as error:
        if error.code != wire.FEATURE_NOT_ENABLED and not wire.rejects_field(error, "adaptive", "usage_days"):
            raise
        older = fallback(definition)
        assert older is not None
    response = yield from core.send(build(older))
    loss = "is not adaptive, has smaller bursts and keeps" if is_adaptive(definition) else "keeps"
    warn_once(("preset", name), "%s %s no daily usage, because that needs %s", name, loss, _NEEDED)
    return response


def _resend(core: Core, request: Request, first: Unavailable) -> Flow[Response]:
    """Continues an unavailable request for the rest of its retry timeout."""
    try:
        return (yield from core.send(request, core.settings.retry_timeout - FEATURE_WAIT))
    except Unavailable as error:
        if error.no_effect and not first.no_effect:
            error.no_effect, error.code = False, None
        raise


def fallback(definition: Definition) -> Optional[dict[str, Any]]:
    """Returns the 0.2.0 form of a preset, or None for any other definition. Raises for a preset without quotas."""
    if (found := _recognize(definition)) is None:
        return None
    preset, names = found
    older = copy.deepcopy(dict(definition))
    if _has_usage_days(older, preset):
        del older["usage_days"]
    if not is_adaptive(older):
        return older
    limits, feedback = older["limits"], older["feedback"]
    if all(limits[name]["quota"] >= OPEN_QUOTA for name in names):
        raise ConfigurationError(
            f"a preset without numbers needs {_NEEDED}. Upgrade the cluster, or pass the provider's quotas"
        )
    del feedback["adaptive"]
    if feedback.get("headroom_percent") == preset["settings"]["feedback"]["headroom_percent"]:
        feedback["headroom_percent"] = preset["fallback"]["headroom_percent"]
    for name in names:
        if (burst_ms := preset["fallback"]["burst_ms"].get(name)) is not None:
            limits[name] = expand_limit({**limits[name], "burst_ms": burst_ms}, limits[name]["quota"])
    return older


def _recognize(definition: Definition) -> Optional[tuple[Mapping[str, Any], list[str]]]:
    """Returns the preset whose newer settings a definition has, and the names of its unchanged limits."""
    if not (isinstance(definition, Mapping) and isinstance(definition.get("limits"), Mapping)):
        return None
    matches = [
        (preset, [name for name, entry in preset["limits"].items() if _matches(definition["limits"].get(name), entry)])
        for preset in data("presets.json")["presets"].values()
    ]
    best = max(matches, key=lambda match: (len(match[1]), match[0]["fallback"]["headroom_percent"]))
    return best if best[1] and (is_adaptive(definition) or _has_usage_days(definition, best[0])) else None


def _has_usage_days(definition: Definition, preset: Mapping[str, Any]) -> bool:
    return bool(definition.get("usage_days") == preset["settings"]["usage_days"])


def _matches(limit: Any, entry: Mapping[str, Any]) -> bool:
    if not (isinstance(limit, Mapping) and isinstance(limit.get("quota"), int)):
        return False
    return all(limit.get(field) == value for field, value in expand_limit(entry, limit["quota"]).items())
