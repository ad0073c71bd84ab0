"""The origins at which ``ratequeue proxy`` has responded. Only they receive ``RateQueue-`` headers."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Optional
from urllib.parse import urlsplit

from .._providers.profiles import parse

ORIGINS_MAX = 1024
PAID = "ratequeue-paid"
LEASES = "ratequeue-leases"
WITHHELD = "tenant-withheld"
"""Makes a proxy that is not yet known ask for the ``RateQueue-`` headers. It tells a provider nothing."""

_origins: dict[object, None] = {}
"""Only atomic dict operations are used, so there is no lock."""


def is_known(url: str) -> bool:
    return bool(_origins) and _origin(url) in _origins


def may_be_proxy(url: str) -> bool:
    """The proxy itself serves only plain HTTP, and providers do not."""
    return url[:5].lower() == "http:"


def has_responded(headers: Mapping[str, str]) -> bool:
    return "ratequeue-proxy" in headers


def remember(url: str) -> None:
    _origins[_origin(url)] = None
    if len(_origins) > ORIGINS_MAX:
        with contextlib.suppress(RuntimeError, StopIteration):  # Another thread has changed the dict.
            _origins.pop(next(iter(_origins)), None)


def lacks_tenant(status: int, headers: Mapping[str, str]) -> bool:
    """Returns True if the proxy asks for a request's lane or metadata."""
    return status == 400 and "ratequeue-missing" in headers


def paid_in(headers: Mapping[str, str]) -> Optional[list[str]]:
    """Returns the budgets that the proxy has charged, or None if it has not billed the request."""
    names = parse(headers[PAID].encode(errors="replace")) if PAID in headers and has_responded(headers) else None
    return names if isinstance(names, list) and all(isinstance(name, str) for name in names) else None


def _origin(url: str) -> object:
    parts = urlsplit(url)
    return parts.scheme, parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)
