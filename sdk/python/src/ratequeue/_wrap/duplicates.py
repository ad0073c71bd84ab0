"""Rejects a pool in which two clients are the same deployment.

A pool never changes a request's model. Two resources for one deployment would therefore call one model, and bill another.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping
from typing import Any

from ..errors import ConfigurationError
from . import httpx_like

_IDENTIFYING = re.compile(
    "key|token|credential|identity|organization|project|workspace|region|profile|deployment|custom_headers|custom_query"
)
"""Parts of the names of the attributes that select an account or a deployment. Each class of client has its own."""


def check_distinct(clients: Mapping[str, Any]) -> None:
    """Raises :class:`ConfigurationError` if two SDK clients have the same URL and credentials."""
    identities = {name: _identity(client) for name, client in clients.items()}
    for first, second in itertools.combinations(identities, 2):
        if identities[first] == identities[second]:
            raise ConfigurationError(
                f"wrap_pool: {first} and {second} have the same URL and credentials. A pool does not change a request's "
                "model, so it would call one model and bill another. To fall back to another model, catch the SDK's "
                "RateLimitError, or use your framework's fallback"
            )


def _identity(client: Any) -> tuple[Any, ...]:
    http = client._client
    library = httpx_like.library(http)
    settings = {name: value for name, value in vars(client).items() if value and _IDENTIFYING.search(name)}
    # The application's own transport may send a request anywhere.
    is_stock = type(http._transport) in (library.HTTPTransport, library.AsyncHTTPTransport)
    sender = (http.headers, http.params, http.auth, http.event_hooks, None if is_stock else http._transport)
    return str(client.base_url), settings, sender
