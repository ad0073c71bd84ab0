"""URLs in a form in which equivalent spellings are equal."""

from __future__ import annotations

from typing import NamedTuple, Optional
from urllib.parse import quote, unquote, urlsplit

_PORTS = {"http": 80, "https": 443}

Origin = tuple[str, str, int]
"""The scheme, the host and the port."""


class Address(NamedTuple):
    origin: Origin
    segments: tuple[str, ...]

    @property
    def url(self) -> str:
        scheme, host, port = self.origin
        return f"{scheme}://{host}:{port}/{quote('/'.join(self.segments), safe='/:')}"

    def is_below(self, prefix: Address) -> bool:
        return self.origin == prefix.origin and self.segments[: len(prefix.segments)] == prefix.segments


def parse(url: str) -> Optional[Address]:
    """Returns the address of an HTTP URL, without its credentials and query. Returns None for any other text."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        host = host if host.isascii() else host.encode("idna").decode()
        default_port = _PORTS[parts.scheme]
        origin = (parts.scheme, host.rstrip("."), parts.port or default_port)
    except (KeyError, ValueError):
        return None
    return Address(origin, tuple(unquote(segment) for segment in parts.path.split("/") if segment)) if host else None
