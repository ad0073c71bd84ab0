"""The provider's quotas, as its headers and errors describe them, and the limits that they apply to."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Optional

from .._core.feedback import Observation
from .._core.log import warn_once
from .._core.resource import window_ms
from . import times
from .profiles import COUNT_MAX, Profile, contains, data, select

Limits = Mapping[str, Mapping[str, Any]]
MINUTE_MS = 60_000
HOUR_MS = 3_600_000
DAY_MS = 86_400_000
RESET_MS_MIN = 1000
_DIGITS, _NEGATIVE = re.compile("[0-9]{1,16}"), re.compile("-[0-9]+")


class Quota(NamedTuple):
    unit: str
    window_ms: int
    remaining: int
    limit: Optional[int]
    reset_ms: Optional[int]
    bounds_shorter: bool = True
    """False if the quota says nothing about limits with a shorter window."""

    def applies(self, cost: Any, window: int) -> bool:
        fits = window == self.window_ms or (self.bounds_shorter and window < self.window_ms)
        return fits and cost in data()["units"][self.unit]["costs"]


def in_headers(
    profile: Profile, headers: Mapping[str, str], resource: str, identified: bool, now_ms: int
) -> Iterator[Quota]:
    """Yields the quotas in a response's headers. ``identified`` is False for a server that is only compatible."""
    for group in profile["headers"]:
        for entry in data()["headers"][group]:
            name = entry["name"].replace("*", "remaining")
            if name not in headers:
                continue
            remaining, window = _remaining(name, headers[name]), _scoped_window(entry, headers, resource)
            if remaining is not None and window is not None:
                yield _quota(entry, headers, remaining, window, identified, now_ms)


def _remaining(name: str, text: str) -> Optional[int]:
    if _NEGATIVE.fullmatch(text):
        # Azure sends -1 for a limit that it does not track. LiteLLM's counters go below zero.
        return None if text == "-1" else 0
    if (remaining := _count(text)) is None:
        warn_once(name, "ignoring the malformed header %s: %.40r", name, text)
    return remaining


def _scoped_window(entry: Mapping[str, Any], headers: Mapping[str, str], resource: str) -> Optional[int]:
    """Returns the window of a header, or None if it describes a quota that the resource does not stand for."""
    window: int = entry["window_ms"]
    scope = entry.get("scope")
    if scope is None or (name := headers.get(scope["header"]) or scope["default"]) == scope["default"]:
        return window
    return int(scope["window_ms"].get(name, window)) if name in resource else None


def _quota(
    entry: Mapping[str, Any], headers: Mapping[str, str], remaining: int, window: int, identified: bool, now_ms: int
) -> Quota:
    limit_text, reset_text, period_text = (
        headers.get(entry["name"].replace("*", part)) for part in ("limit", "reset", "renewalperiod")
    )
    limit = _limit(limit_text, entry["unit"], remaining)
    reset = _reset(entry.get("reset"), reset_text, now_ms)
    if (period := _count(period_text)) and period * 1000 <= DAY_MS:
        window = period * 1000
    elif entry.get("or_day") and reset and limit and limit > remaining and (identified or reset > 2 * MINUTE_MS):
        # The reset of a token bucket is the time that it needs to refill what was used.
        window = DAY_MS if 10 * HOUR_MS <= reset * limit / (limit - remaining) <= 48 * HOUR_MS else window

    if reset is not None and reset > 2 * window:
        # Where only the reset shows the window, the limit may be that of any window.
        limit, reset = None if entry.get("or_day") else limit, None
    if reset is None and window > MINUTE_MS:
        reset = MINUTE_MS
    return Quota(entry["unit"], window, remaining, limit, _clamped(reset, window))


def _reset(form: Optional[str], text: Optional[str], now_ms: int) -> Optional[int]:
    if form == "duration":
        return times.duration(text)
    if form == "date":
        return times.until(times.rfc_3339(text), now_ms)
    return times.until(times.number(text, 1000), now_ms) if form == "unix" else None


def in_error(error: Any) -> Iterator[Quota]:
    """Yields the exhausted quotas that the error of a 429 names, as Google's do."""
    rules = data()["violations"]
    for violation in select(error, rules["path"]):
        unit, window = (
            next((each[key] for each in rules[table] if contains(violation, [rules["id"]], [each["contains"]])), None)
            for table, key in (("units", "unit"), ("windows", "window_ms"))
        )
        if unit is not None and window is not None:
            # The delay of a daily quota is that of the next minute, and not of its reset.
            reset = _clamped(error_delay(error), window) if window == MINUTE_MS else None
            yield Quota(unit, window, 0, _limit(violation.get(rules["limit"]), unit, 0), reset, bounds_shorter=False)


def error_delay(error: Any) -> Optional[int]:
    return times.duration(next(select(error, data()["errors"]["delay"]), None))


def observed(quotas: Sequence[Quota], limits: Limits) -> dict[str, Observation]:
    """Returns the tightest quota of each rate limit, by limit name."""
    found = {}
    for name, limit in limits.items():
        window = window_ms(limit) if limit.get("kind") == "rate" else None
        if window is None or not (matches := [quota for quota in quotas if quota.applies(limit.get("cost"), window)]):
            continue
        tightest = min(matches, key=lambda quota: quota.remaining)
        observation: Observation = {"remaining": tightest.remaining}
        if stated := [quota.limit for quota in matches if quota.limit and quota.window_ms == window]:
            observation["limit"] = min(stated)
        if tightest.reset_ms is not None:
            observation["reset_ms"] = tightest.reset_ms
        found[name] = observation
    return found


def _count(text: Any) -> Optional[int]:
    valid = isinstance(text, str) and _DIGITS.fullmatch(text) and int(text) <= COUNT_MAX
    return int(text) if valid else None


def _limit(text: Any, unit: str, remaining: int) -> Optional[int]:
    limit = _count(text)
    return limit if limit is not None and limit >= max(remaining, data()["units"][unit]["limit_min"]) else None


def _clamped(reset: Optional[int], window: int) -> Optional[int]:
    return None if reset is None else min(max(reset, RESET_MS_MIN), window)
