"""Builders of the requests that manage resources and list leases."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Optional
from urllib.parse import quote

from ..errors import ConfigurationError
from .wire import FEATURE_NOT_ENABLED, Request, check_name, milliseconds, new_key, resource_path, resource_subject

PAGE_SIZE = 1000

Resource = dict[str, Any]
"""A resource as the HTTP API returns it: ``limits``, ``queue``, ``lease``, ``name``, ``version``, ..."""


def _path(name: str) -> str:
    return resource_path(check_name(name))


def _write(
    method: str, name: str, body: Optional[Mapping[str, Any]], conditions: Mapping[str, str], action: str = ""
) -> Request:
    return Request(
        method,
        _path(name) + action,
        None if body is None else json.dumps(body).encode(),
        {"idempotency-key": new_key(), **conditions},
        subject=resource_subject(name),
        final_codes=(FEATURE_NOT_ENABLED,) if action else (),
    )


def _if_match(version: Optional[int]) -> dict[str, str]:
    return {} if version is None else {"if-match": f'"{version}"'}


def put(name: str, resource: Mapping[str, Any], if_version: Optional[int], create_only: bool) -> Request:
    conditions = {"if-none-match": "*"} if create_only else _if_match(if_version)
    return _write("PUT", name, resource, conditions)


def patch(name: str, changes: Mapping[str, Any], if_version: Optional[int]) -> Request:
    return _write("PATCH", name, changes, _if_match(if_version))


def delete(name: str) -> Request:
    return _write("DELETE", name, None, {})


def pause(name: str, duration: Optional[float], reason: Optional[str]) -> Request:
    body: dict[str, Any] = {}
    if duration is not None:
        body["for_ms"] = milliseconds("duration", duration, 1)
    if reason is not None:
        if not isinstance(reason, str):
            raise ConfigurationError(f"reason is {reason!r}: expected a string")
        body["reason"] = reason
    return _write("POST", name, body, {}, "/pause")


def resume(name: str) -> Request:
    return _write("POST", name, {}, {}, "/resume")


def get(name: str) -> Request:
    return Request("GET", _path(name), subject=resource_subject(name))


def stats(name: str) -> Request:
    return Request("GET", _path(name) + "/stats", subject=resource_subject(name))


def page(cursor: Optional[str]) -> Request:
    return Request("GET", f"/v1/resources?limit={PAGE_SIZE}{_after(cursor)}")


def leases(name: str, state: Optional[str], cursor: Optional[str]) -> Request:
    if state not in (None, "held", "waiting"):
        raise ConfigurationError(f"state is {state!r}: expected 'held' or 'waiting', or None for both")
    only = "" if state is None else f"&state={state}"
    path = f"{_path(name)}/leases?limit={PAGE_SIZE}{only}{_after(cursor)}"
    return Request("GET", path, subject=resource_subject(name))


def _after(cursor: Optional[str]) -> str:
    return f"&cursor={quote(cursor, safe='')}" if cursor else ""
