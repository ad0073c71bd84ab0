"""Parsers of the delays and points in time that providers send. Each returns milliseconds, or None for invalid text."""

from __future__ import annotations

import functools
import re
from datetime import datetime, timezone
from email.utils import parsedate_to_datetime
from typing import Any, Optional

_NUMBER = r"[0-9]{1,20}(?:\.[0-9]{1,20})?"
_UNITS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000}
_PART = rf"({_NUMBER})(ms|s|m|h)"
_IS_NUMBER, _IS_DURATION, _PARTS = re.compile(_NUMBER), re.compile(f"(?:{_PART}){{1,4}}"), re.compile(_PART)
_RFC_3339 = re.compile(r"([0-9-]{10}T[0-9:]{8})(\.[0-9]{1,20})?(Z|[+-][0-9:]{5})")


def number(text: Any, unit_ms: int) -> Optional[int]:
    return round(float(text) * unit_ms) if isinstance(text, str) and _IS_NUMBER.fullmatch(text) else None


def duration(text: Any) -> Optional[int]:
    """Parses seconds, or a duration such as ``1m30.5s``."""
    if isinstance(text, str) and _IS_DURATION.fullmatch(text):
        return round(sum(float(amount) * _UNITS[unit] for amount, unit in _PARTS.findall(text)))
    return number(text, 1000)


@functools.lru_cache(maxsize=1)
def http_date(text: Optional[str]) -> Optional[int]:
    """Parses an HTTP date. All responses within a second have the same one."""
    try:
        date = parsedate_to_datetime(text or "")
        return round(date.replace(tzinfo=date.tzinfo or timezone.utc).timestamp() * 1000)
    except (TypeError, ValueError, OverflowError, IndexError):
        return None


def rfc_3339(text: Optional[str]) -> Optional[int]:
    if (found := _RFC_3339.fullmatch(text or "")) is None:
        return None
    try:
        date = datetime.fromisoformat(found[1] + found[3].replace("Z", "+00:00"))
        return round((date.timestamp() + float(found[2] or 0)) * 1000)
    except (ValueError, OverflowError):
        return None


def until(point: Optional[int], now_ms: int) -> Optional[int]:
    return None if point is None else point - now_ms
