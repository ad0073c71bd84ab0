"""The stand-in for a cluster under ``RATEQUEUE_URL=off``, with which an application is tested without a node.

It replaces only the sending of a request. Validation, leases, wrapped clients and callbacks therefore run as in production.
"""

from __future__ import annotations

import itertools
import json
from typing import Any
from urllib.parse import unquote

from ..errors import ConfigurationError
from .log import warn_once
from .settings import OFF
from .wire import DURATION_MS_MAX, Request, Response

_numbers = itertools.count(1)


def respond(request: Request, now: float) -> Response:
    """Grants an acquire, and confirms an extend or a release. Raises :class:`ConfigurationError` for any other request."""
    return Response(OFF, 200, {}, json.dumps(_body(request)).encode(), now)


def _body(request: Request) -> dict[str, Any]:
    held = {"state": "held", "expires_in_ms": DURATION_MS_MAX}
    route = request.path.split("/")[2:] if request.method == "POST" else []
    given = json.loads(request.body or "{}")
    if route == ["acquire"] or route[::2] == ["resources", "acquire"]:
        warn_once(
            OFF, "RATEQUEUE_URL or base_url is off, so every request is granted, and nothing is limited or billed"
        )
        number, resource = next(_numbers), given["any_of"][0] if "any_of" in given else unquote(route[1])
        return {**held, "id": f"{OFF}.{number}", "resource": resource, "fencing_token": number}
    if route[::2] == ["leases", "extend"]:
        return {**held, "id": route[1], "resource": ""}
    if route[::2] == ["leases", "release"]:
        return {"state": "released", **{name: given[name] for name in ("spend", "estimated_spend") if name in given}}
    raise ConfigurationError("RATEQUEUE_URL or base_url is off, but this call needs a cluster: give the URL of a node")
