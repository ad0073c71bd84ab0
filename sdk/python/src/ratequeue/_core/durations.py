"""Durations as arguments: seconds, a ``timedelta``, or text in the syntax of the command line."""

from __future__ import annotations

import re
from datetime import timedelta
from fractions import Fraction
from typing import Any, Union

Duration = Union[float, str, timedelta]
"""Seconds, a ``timedelta``, or text with units such as ``"1m30s"``."""

_UNITS = {
    "y|years?": 31_536_000_000,
    "w|weeks?": 604_800_000,
    "d|days?": 86_400_000,
    "h|hrs?|hours?": 3_600_000,
    "m|mins?|minutes?": 60_000,
    "s|secs?|seconds?": 1_000,
    "ms|msecs?|millis|milliseconds?": 1,
}
_NUMBER = r"([0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})"
_TEXT = re.compile("".join(rf"(?:{_NUMBER}\s*(?:{names})\s*)?" for names in _UNITS), re.IGNORECASE)
"""Each unit at most once, in descending order."""
_MONTHS = re.compile(r"[0-9.\s]+M(?![a-zA-Z])")
"""A leading ``M``, which could mean months."""


def seconds(duration: Any) -> Any:
    """Converts a ``timedelta`` or valid text to seconds. Returns anything else unchanged, for the caller to validate."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if not isinstance(duration, str):
        return duration
    text = duration.strip()
    if text == "0":
        return 0
    parts = _TEXT.fullmatch(text)
    if not text or parts is None or _MONTHS.match(text):
        return duration
    ms = [Fraction(number) * unit for number, unit in zip(parts.groups(), _UNITS.values()) if number]
    return float(sum(ms) / 1000) if all(part.denominator == 1 for part in ms) else duration
