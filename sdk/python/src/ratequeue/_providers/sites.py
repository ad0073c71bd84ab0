"""The other addresses of a provider's global host: its regional hosts, and the base URLs in its SDKs' variables."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Container, Iterator, Mapping
from typing import Any

from .addresses import Address, Origin, parse
from .profiles import data, detect


def derived(url: str, address: Address, origins: Container[Origin]) -> Iterator[Address]:
    """Yields the addresses on global hosts that a URL stands for, best first. Only the hosts in ``origins`` count."""
    sites = [(site, origin) for site in data()["sites"] if (origin := ("https", site["host"], 443)) in origins]
    scheme, host, port = address.origin
    for site, origin in sites if (scheme, port) == ("https", 443) else ():
        if any(_pattern(each).fullmatch(host) for each in site["regional"]):
            yield Address(origin, address.segments)

    # The variables are read now, because a program may load its .env file after install.
    below = [
        (Address(origin, _with_base(site, address.segments[len(base.segments) :])), len(base.segments))
        for site, origin in sites
        for name in site["variables"]
        if (value := os.environ.get(name)) and (base := _parse_value(value.strip())) and address.is_below(base)
    ]
    if len(below) > 1:
        own = detect(url)
        below.sort(key=lambda each: (detect(each[0].url) != own, -each[1]))
    yield from (each for each, _ in below)


def _with_base(site: Mapping[str, Any], rest: tuple[str, ...]) -> tuple[str, ...]:
    """Frameworks disagree on whether a variable includes the API's version."""
    return rest if rest and rest[0] in site["roots"] else (*site["base"].strip("/").split("/"), *rest)


@functools.cache
def _pattern(host: str) -> re.Pattern[str]:
    return re.compile(re.escape(host).replace(r"\*", "[^.]+"))


_parse_value = functools.lru_cache(maxsize=64)(parse)
