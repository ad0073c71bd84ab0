"""The URL prefixes that :func:`ratequeue.install` limits, for the whole process."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Optional, Union
from urllib.parse import urlsplit

from .._providers import addresses, sites
from .._providers.addresses import Address
from ..errors import ConfigurationError
from . import layers
from .policy import Policy


class Exemption:
    """An entry whose requests take no lease. Each is its own object, so that an installation recognizes its entries."""


Table = Mapping[Address, Union[Policy, Exemption]]
table: Table = {}
"""Replaced and never modified, so that a request reads it without a lock."""


def prefix(url: str) -> Address:
    """Parses a key of ``install``. Raises :class:`ConfigurationError` if no request could be below it."""
    address = addresses.parse(url) if isinstance(url, str) else None
    if address is not None and "@" not in urlsplit(url).netloc and not any(each in url for each in "?#*{ "):
        return address
    # A query or user information may be a credential.
    shown = str(url).partition("?")[0].rpartition("@")[2]
    raise ConfigurationError(
        f"install: invalid URL {shown!r}: expected a prefix such as 'https://api.openai.com', without a query, credentials "
        "or wildcards"
    )


def find(url: str) -> Optional[Policy]:
    """Returns the policy of a URL, unless the URL is exempt or an outer library has applied that policy to this request."""
    routes, address = table, addresses.parse(url)
    if address is None:
        return None
    entry = _longest_prefix(routes, address)
    if entry is None:
        for derived in sites.derived(url, address, {each.origin for each in routes}):
            if (entry := _longest_prefix(routes, derived)) is not None:
                entry = entry.standing_for(derived.url) if isinstance(entry, Policy) else entry
                break
    return entry if isinstance(entry, Policy) and not layers.has_passed(entry.key) else None


def _longest_prefix(routes: Table, address: Address) -> Union[Policy, Exemption, None]:
    matches = [each for each in routes if address.is_below(each)]
    return routes[max(matches, key=lambda each: len(each.segments))] if matches else None
