"""Keeps the credentials that were given to a pool from its deployments at other origins.

Headers, query parameters and settings that are given to the pool itself are meant for its first client. No list can name every
credential, so only those that are known to be harmless go to another origin.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from .._providers.profiles import data

_SHARED_SETTINGS = re.compile("timeout|max_retries|api_version|http_client|middleware|open_telemetry|on_.*")
_NESTED = {
    "default_headers": "header",
    "set_default_headers": "header",
    "default_query": "parameter",
    "set_default_query": "parameter",
}


def fields(given: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Returns the headers or query parameters that go to another origin. ``kind`` is ``header`` or ``parameter``."""
    shared = data()["pools"][f"shared_{kind}s"]
    # A header that is not text is an instruction to the SDK, such as Omit.
    return {
        name: value
        for name, value in given.items()
        if (kind == "header" and not isinstance(value, (str, bytes))) or re.fullmatch(shared, name.lower())
    }


def settings(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the arguments of ``with_options`` for a client at another origin."""
    kept = {}
    for name, value in changes.items():
        if name in _NESTED and isinstance(value, Mapping):
            # Replacing the defaults would also remove the deployment's own credentials.
            kept[name.removeprefix("set_")] = fields(value, _NESTED[name])
        elif value is None or _SHARED_SETTINGS.fullmatch(name):
            kept[name] = value
    return kept


def screen_http_client(http: Any) -> None:
    """Applies the same rule to the defaults of a member's own copy of an httpx client. Its transport is shared."""
    http.headers = fields(http.headers, "header")
    params = fields(http.params, "parameter")
    http.params = [(name, value) for name, value in http.params.multi_items() if name in params]
    http.auth = http.cookies = None
