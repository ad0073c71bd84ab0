"""The ``RateQueue-`` headers of a request, which name its tenant to this client or to the proxy."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Optional
from urllib.parse import quote, unquote

from .._core.wire import check_lane
from ..errors import ConfigurationError
from .signing import text

Controls = Mapping[str, Any]
"""The options ``lane``, ``priority`` and ``metadata``, as far as the headers of a request set them."""

_LANE, _PRIORITY, _METADATA = "ratequeue-lane", "ratequeue-priority", "ratequeue-metadata"


def as_dict(headers: Mapping[str, Any]) -> dict[str, str]:
    """Returns the headers of any library by their lowercase names. Repeated ones are joined."""
    found: dict[str, str] = {}
    for given, value in headers.items():
        name = text(given).lower()
        found[name] = f"{found[name]},{text(value)}" if name in found else text(value)
    return found


def find(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the ``RateQueue-`` headers in a result of :func:`as_dict`."""
    return {name: value for name, value in headers.items() if name.startswith("ratequeue-")}


def parse(found: Mapping[str, str]) -> Controls:
    """Reads the result of :func:`find`. Raises :class:`ConfigurationError`."""
    controls: dict[str, Any] = {}
    if (priority := found.get(_PRIORITY)) is not None:
        if not re.fullmatch("[0-9]", priority.strip()):
            raise ConfigurationError(f"the header RateQueue-Priority is {priority!r}: expected 0 to 9")
        controls["priority"] = int(priority)
    if lane := found.get(_LANE, "").strip():
        controls["lane"] = _lane(lane)
    if metadata := found.get(_METADATA):
        controls["metadata"] = _metadata(metadata)
    return controls


def check_agreement(controls: Controls, lane: Any, metadata: Optional[Mapping[str, str]]) -> None:
    """Raises :class:`ConfigurationError` if headers name another tenant than ``options``, ``wrap`` or ``install``."""
    source, advice = "ratequeue.options, wrap or install", "Name the tenant in only one of them."
    if lane is not None and "lane" in controls and check_lane(lane) != check_lane(controls["lane"]):
        raise ConfigurationError(
            f"{source} has the lane {lane!r}, but the header RateQueue-Lane has {controls['lane']!r}. {advice}"
        )
    for key, value in controls.get("metadata", {}).items():
        if (metadata or {}).get(key, value) != value:
            raise ConfigurationError(
                f"the header RateQueue-Metadata and {source} have different values for {key!r}. {advice}"
            )


def headers_of(options: Mapping[str, Any]) -> dict[str, str]:
    """Returns the headers that pass the options of an acquire to the proxy."""
    headers = {}
    if options.get("lane") is not None:
        headers[_LANE] = check_lane(options["lane"])
    if options.get("priority") is not None:
        headers[_PRIORITY] = str(int(options["priority"]))
    if options.get("metadata"):
        pairs = options["metadata"].items()
        headers[_METADATA] = ",".join(f"{quote(key, safe='')}={quote(value, safe='')}" for key, value in pairs)
    return headers


def _lane(header: str) -> str:
    # A comma would be from a repeated header.
    if not re.search(r"[\s,]", header) and (lane := _decode(header)):
        return lane
    raise ConfigurationError(
        f"the header RateQueue-Lane is {header!r}: expected text with spaces, commas and non-ASCII characters percent-encoded"
    )


def _metadata(header: str) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for pair in filter(str.strip, header.split(",")):
        parts = pair.partition("=")
        key, value = _decode(parts[0]), _decode(parts[2])
        if not (key and parts[1]) or value is None or key in pairs or re.search("%(?![0-9A-Fa-f]{2})", pair):
            raise ConfigurationError(
                f"the header RateQueue-Metadata is {header!r}: expected KEY=VALUE with different keys, and with commas "
                "and non-ASCII text percent-encoded"
            )
        pairs[key] = value
    return pairs


def _decode(part: str) -> Optional[str]:
    try:
        return unquote(part.strip(), errors="strict") if re.fullmatch("[\t -~]*", part) else None
    except UnicodeDecodeError:
        return None
