"""Classifies a provider's errors: whether waiting helps, and for how long."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Optional

from .._core.feedback import Outcome
from . import quotas, times
from .profiles import Profile, contains, data, select


def rules(profile: Profile, status: int) -> list[Mapping[str, Any]]:
    return [rule for group in profile["rejections"] for rule in data()["rejections"][group] if status in rule["status"]]


def error_in(event: Mapping[str, Any], status: int) -> Optional[Mapping[str, Any]]:
    """Returns the error object of a body or of a stream's event."""
    nested = next((value for value in select(event, *data()["errors"]["roots"]) if isinstance(value, dict)), None)
    return event if nested is None and (status >= 400 or event.get("type") == "error") else nested


def status_of(error: Mapping[str, Any]) -> int:
    """Returns the HTTP status that corresponds to an error inside a 2xx response."""
    shapes = data()["errors"]
    stated = (value for value in select(error, *shapes["status"]) if type(value) is int and 400 <= value < 600)
    named = (each["status"] for each in shapes["statuses"] if contains(error, shapes["names"], each["contains"]))
    return next(stated, None) or next(named, 500)


def classify(
    profile: Profile, status: int, headers: Mapping[str, str], error: Any, now_ms: int
) -> tuple[Outcome, Optional[int]]:
    """Returns the outcome of an error, and the milliseconds that a throttled request is asked to wait."""
    rule = next((rule for rule in rules(profile, status) if _matches(rule, headers, error)), None)
    if rule is None or rule["outcome"] != "throttled":
        return "failed", None
    delays = (
        times.number(headers.get("retry-after-ms"), 1),
        times.number(headers.get("retry-after"), 1000),
        times.until(times.http_date(headers.get("retry-after")), now_ms),
        quotas.error_delay(error),
        times.until(times.number(headers.get(rule.get("until", "")), 1000), now_ms),
        rule.get("delay_ms"),
    )
    return "throttled", next((min(delay, quotas.DAY_MS) for delay in delays if delay and delay > 0), None)


def _matches(rule: Mapping[str, Any], headers: Mapping[str, str], error: Any) -> bool:
    if "header" in rule:
        value = headers.get(rule["header"])
        if value is None or value != rule.get("equals", value):
            return False
    return "paths" not in rule or contains(error, rule["paths"], rule["contains"])
