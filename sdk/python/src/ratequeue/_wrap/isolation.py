"""Keeps the credentials that were given to a pool from its deployments at other origins.

Headers, query parameters and settings that are given to the pool itself are meant for its first client. No list can name every
credential, so ``isolate`` lets only known ones through. Without it all pass, and a likely credential is logged.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from .._core.log import warn_once
from .._providers.profiles import data

_SHARED_SETTINGS = re.compile("timeout|max_retries|api_version|http_client|middleware|open_telemetry|on_.*")
_NESTED = {
    "default_headers": "header",
    "set_default_headers": "header",
    "default_query": "parameter",
    "set_default_query": "parameter",
}


def fields(given: Mapping[str, Any], kind: str, resource: str, isolate: bool) -> dict[str, Any]:
    """Returns the headers or query parameters that go to another origin. ``kind`` is ``header`` or ``parameter``."""
    shared = data()["pools"][f"shared_{kind}s"]
    # A header that is not text is an instruction to the SDK, such as Omit.
    private = [
        name
        for name, value in given.items()
        if (kind != "header" or isinstance(value, (str, bytes))) and not re.fullmatch(shared, name.lower())
    ]
    if isolate:
        return {name: value for name, value in given.items() if name not in private}
    for name in filter(_is_credential, private):
        _warn(kind, name, resource)
    return dict(given)


def settings(changes: Mapping[str, Any], resource: str, isolate: bool) -> dict[str, Any]:
    """Returns the arguments of ``with_options`` for a client at another origin."""
    kept = {}
    for name, value in changes.items():
        if name in _NESTED and isinstance(value, Mapping):
            # Replacing the defaults would also remove the deployment's own credentials.
            target = name.removeprefix("set_") if isolate else name
            kept[target] = fields(value, _NESTED[name], resource, isolate)
        elif value is None or _SHARED_SETTINGS.fullmatch(name):
            kept[name] = value
        elif not isolate:
            _warn("setting", name, resource)
            kept[name] = value
    return kept


def screen_http_client(http: Any, resource: str, isolate: bool) -> None:
    """Applies the same rule to the defaults of a member's own copy of an httpx client. Its transport is shared."""
    http.headers = fields(http.headers, "header", resource, isolate)
    params = fields(http.params, "parameter", resource, isolate)
    http.params = [(name, value) for name, value in http.params.multi_items() if name in params]
    for name in ("auth", "cookies"):
        if isolate:
            setattr(http, name, None)
        elif getattr(http, name):
            _warn("setting", name, resource)


def _is_credential(name: str) -> bool:
    return re.search(data()["pools"]["credentials"], name.lower()) is not None


def _warn(kind: str, name: str, resource: str) -> None:
    message = "the %s %r also goes to %s, at another origin. Pass isolate=True to keep it with the first deployment"
    warn_once(("shared", kind, name.lower()), message, kind, name, resource)
