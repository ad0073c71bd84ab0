"""Builders of the requests that manage resources and templates, and list leases and daily usage."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from typing import Any, Optional, Union
from urllib.parse import quote, urlencode

from ..errors import ConfigurationError
from .durations import Duration
from .names import Id
from .resource import Amount
from .wire import Request, check_amount, check_lane, check_name, is_number, milliseconds, new_key

PAGE_SIZE = 1000

Resource = dict[str, Any]
"""A resource as the HTTP API returns it: ``limits``, ``queue``, ``lease``, ``name``, ``version``, ..."""


class Collection:
    """The requests that resources and templates have in common."""

    def __init__(self, kind: str) -> None:
        self._kind = kind

    def path(self, name: str) -> str:
        return f"/v1/{self._kind}s/{quote(check_name(name, self._kind), safe='')}"

    def get(self, name: str, suffix: str = "") -> Request:
        return Request("GET", self.path(name) + suffix, subject=self._subject(name))

    def put(
        self,
        name: str,
        body: Mapping[str, Any],
        if_version: Optional[int],
        create_only: bool,
        flags: Mapping[str, bool],
    ) -> Request:
        conditions = {"if-none-match": "*"} if create_only else _if_match(if_version)
        return self.write("PUT", name, body, conditions, _flag_query(flags))

    def patch(
        self, name: str, changes: Mapping[str, Any], if_version: Optional[int], flags: Mapping[str, bool]
    ) -> Request:
        return self.write("PATCH", name, changes, _if_match(if_version), _flag_query(flags))

    def delete(self, name: str, **flags: bool) -> Request:
        return self.write("DELETE", name, None, {}, _flag_query(flags))

    def page(self, cursor: Optional[str], **filters: Optional[str]) -> Request:
        return Request("GET", f"/v1/{self._kind}s{_page_query(cursor, **filters)}")

    def write(
        self, method: str, name: str, body: Optional[Mapping[str, Any]], conditions: Mapping[str, str], suffix: str = ""
    ) -> Request:
        return Request(
            method,
            self.path(name) + suffix,
            None if body is None else json.dumps(body).encode(),
            {"idempotency-key": new_key(), **conditions},
            subject=self._subject(name),
        )

    def _subject(self, name: str) -> Optional[str]:
        # Not the subject of acquires: those of a fast global resource stay in the client's region, and these do not.
        return f"definition {name}" if self is RESOURCES else None


RESOURCES = Collection("resource")
TEMPLATES = Collection("template")


def pause(name: str, duration: Optional[Duration], reason: Optional[str]) -> Request:
    body: dict[str, Any] = {}
    if duration is not None:
        body["for_ms"] = milliseconds("duration", duration, 1)
    if reason is not None:
        if not isinstance(reason, str):
            raise ConfigurationError(f"reason is {reason!r}: expected a string")
        body["reason"] = reason
    return RESOURCES.write("POST", name, body, {}, "/pause")


def resume(name: str) -> Request:
    return RESOURCES.write("POST", name, {}, {}, "/resume")


def usage(name: str, lane: Optional[Id]) -> Request:
    query = "" if lane is None else "?" + urlencode({"lane": check_lane(lane)}, quote_via=quote)
    return RESOURCES.get(name, "/usage" + query)


def set_usage(name: str, used: Mapping[str, Amount], lane: Optional[Id]) -> Request:
    if not isinstance(used, Mapping):
        raise ConfigurationError(f"used is {used!r}: expected units by limit name, such as {{'tpm': 0}}")
    body: dict[str, Any] = {"used": {limit: _usage(limit, amount) for limit, amount in used.items()}}
    if lane is not None:
        body["lane"] = check_lane(lane)
    return RESOURCES.write("POST", name, body, {}, "/usage")


def stats(name: str) -> Request:
    return RESOURCES.get(name, "/stats")


def template_stats(name: str, min_utilization: Optional[float], cursor: Optional[str]) -> Request:
    if min_utilization is not None and not (is_number(min_utilization) and 0 <= min_utilization <= 1):
        raise ConfigurationError(f"min_utilization is {min_utilization!r}: expected 0 to 1, such as 0.8 for 80 %")
    minimum = None if min_utilization is None else str(float(min_utilization))
    return TEMPLATES.get(name, "/stats" + _page_query(cursor, min_utilization=minimum))


def joined_stats(pages: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Joins the pages of a template's stats. After a failover, a node lists some instances again."""
    stats = {name: value for name, value in pages[0].items() if name != "next_cursor"}
    for name in ("fullest", "paused"):
        stats[name] = list({entry["name"]: entry for page in pages for entry in page.get(name, ())}.values())
    return stats


def leases(name: str, state: Optional[str], cursor: Optional[str], lane: Optional[Id] = None) -> Request:
    if state not in (None, "held", "waiting"):
        raise ConfigurationError(f"state is {state!r}: expected 'held' or 'waiting', or None for both")
    lane_name = None if lane is None else check_lane(lane)
    return RESOURCES.get(name, "/leases" + _page_query(cursor, state=state, lane=lane_name))


def daily_usage(
    prefix: Optional[str],
    lane: Optional[Id],
    start: Union[date, str, None],
    end: Union[date, str, None],
    period: Optional[str],
    cursor: Optional[str],
) -> Request:
    days = {"from": _day("start", start), "to": _day("end", end)}
    lane_name = None if lane is None else check_lane(lane)
    return Request("GET", "/v1/usage" + _page_query(cursor, prefix=prefix, lane=lane_name, period=period, **days))


def _day(argument: str, day: Union[date, str, None]) -> Optional[str]:
    # The UTC day of a datetime may differ from its own.
    if isinstance(day, datetime) or not (day is None or isinstance(day, (date, str))):
        raise ConfigurationError(f"{argument} is {day!r}: expected a date without a time, or text such as '2026-12-01'")
    return None if day is None else str(day)


def _usage(limit: str, amount: Amount) -> Amount:
    # Only the server knows which limits count money.
    return (
        amount if isinstance(amount, str) else check_amount(f"used[{limit!r}]", amount, ", or currency such as '2.50'")
    )


def _flag_query(flags: Mapping[str, bool]) -> str:
    """Returns the query of the flags that are set."""
    for flag, value in flags.items():
        # The text "false" would otherwise discard usage.
        if value not in (True, False, None):
            raise ConfigurationError(f"{flag} is {value!r}: expected True or False")
    query = urlencode({flag: "true" for flag, value in flags.items() if value})
    return query and f"?{query}"


def _if_match(version: Optional[int]) -> dict[str, str]:
    return {} if version is None else {"if-match": f'"{version}"'}


def _page_query(cursor: Optional[str], **filters: Optional[str]) -> str:
    given = {name: value for name, value in filters.items() if value is not None}
    return "?" + urlencode({"limit": PAGE_SIZE, **given, **({"cursor": cursor} if cursor else {})}, quote_via=quote)
