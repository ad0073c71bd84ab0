"""The URL prefixes that :func:`ratequeue.install` limits, for the whole process."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Optional
from urllib.parse import unquote, urlsplit

from .._core.log import warn_once
from .._providers.profiles import is_within
from ..errors import ConfigurationError
from . import layers
from .policy import Policy

_PORTS = {"http": 80, "https": 443}


class Address(NamedTuple):
    """A URL in a form in which equivalent spellings are equal."""

    origin: tuple[str, str, int]
    segments: tuple[str, ...]


table: Mapping[Address, Policy] = {}
"""Replaced and never modified, so that a request reads it without a lock."""


def _address(url: str) -> Optional[Address]:
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        host = host if host.isascii() else host.encode("idna").decode()
        origin = (parts.scheme, host.rstrip("."), parts.port or _PORTS[parts.scheme])
    except (KeyError, ValueError):
        return None
    return Address(origin, tuple(unquote(segment) for segment in parts.path.split("/") if segment)) if host else None


def prefix(url: str) -> Address:
    """Parses a key of ``install``. Raises :class:`ConfigurationError` if no request could be below it."""
    address = _address(url) if isinstance(url, str) else None
    if address is not None and "@" not in urlsplit(url).netloc and not any(each in url for each in "?#*{ "):
        return address
    # A query or user information may be a credential.
    shown = str(url).partition("?")[0].rpartition("@")[2]
    raise ConfigurationError(
        f"install: invalid URL {shown!r}: expected a prefix such as 'https://api.openai.com', without a query, credentials "
        "or wildcards"
    )


def find(url: str) -> Optional[Policy]:
    """Returns the policy of the longest prefix of a URL, unless an outer library has applied it to this request."""
    routes, address = table, _address(url)
    if address is None:
        return None
    origin, segments = address
    matches = [each for each in routes if each.origin == origin and each.segments == segments[: len(each.segments)]]
    if not matches:
        _warn_about_subdomain(origin[1], {each.origin[1] for each in routes})
        return None
    policy = routes[max(matches, key=lambda each: len(each.segments))]
    return None if layers.has_passed(policy) else policy


def _warn_about_subdomain(host: str, installed: set[str]) -> None:
    """An SDK may choose a host such as ``eu.api.openai.com`` itself. Its quota may be separate, so it stays unlimited."""
    parent = next((each for each in installed if is_within(host, each)), None)
    if parent is not None and host not in installed and not layers.outer():
        warn_once(
            host, "requests to %s are not limited: install has %s, but not its subdomains. Add the URL", host, parent
        )
