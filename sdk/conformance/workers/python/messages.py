"""Conversions between the driver's JSON and the package's values."""

import asyncio
import dataclasses
import json
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any

import ratequeue

Json = dict[str, Any]

_SECONDS = ("waited", "retry_after", "reset_after", "expires_in")
_LEASE = (
    *("id", "resource", "lane", "charged", "waited", "degraded", "fast"),
    *("budgets", "limits", "over_budget", "spend", "expires_in", "released"),
)
_OPTIONS = {"url": "base_url", "for": "duration"}
"""The options whose names differ, apart from the unit."""
_output = threading.RLock()


def emit(**message: Any) -> None:
    line = json.dumps(message, default=_encode)
    with _output:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()


def _encode(value: Any) -> Any:
    if isinstance(value, Decimal):
        return float(value)
    if isinstance(value, Mapping):
        return dict(value)
    if dataclasses.is_dataclass(value):
        return _attributes(value, [field.name for field in dataclasses.fields(value)])
    return repr(value)


def _attributes(value: Any, names: Any) -> Json:
    found = {name: getattr(value, name) for name in names}
    seconds = {name: found.pop(name) for name in _SECONDS if name in found}
    return found | {f"{name}_ms": None if it is None else round(it * 1000, 6) for name, it in seconds.items()}


def lease_fields(lease: Any) -> Json:
    fields = {**_attributes(lease, _LEASE), "lost": lease.lost.is_set()}
    # A fast grant has no fencing token, and a lost lease withholds it.
    with suppress(ratequeue.RateQueueError):
        fields["fencing_token"] = lease.fencing_token
    return fields


def error_fields(error: BaseException) -> Json:
    kind = type(error).__name__
    if isinstance(error, ratequeue.RateQueueError):
        names = {name for name in (*vars(error), "limits") if name[0] != "_" and hasattr(error, name)}
        return {**_attributes(error, names), "kind": "Rejected" if kind == "Paused" else kind, "message": str(error)}
    if isinstance(error, KeyboardInterrupt | asyncio.CancelledError):
        kind = "Cancelled"
    elif {"TransportError", "RequestException"} & {base.__name__ for base in type(error).__mro__}:
        kind = "TransportError"
    return {"kind": kind, "message": repr(error)}


def argument(value: Any) -> Any:
    return _callback(value) if isinstance(value, dict) and "callback" in value else value


def keywords(options: Json) -> Json:
    converted = {}
    for name, given in options.items():
        value = argument(given)
        if name.endswith("_ms"):
            name, value = name.removesuffix("_ms"), value / 1000 if isinstance(value, int | float) else value
        elif name == "on_unavailable" and isinstance(value, dict):
            value = ratequeue.local(value["local"], value.get("limits"))
        elif name == "on_wait":
            value = _with_one_argument(value)
        converted[_OPTIONS.get(name, name)] = value
    return converted


def _callback(description: Json) -> Callable[..., Any]:
    def call(*args: Any) -> Any:
        emit(callback=description["callback"], args=args)
        if description["raises"]:
            raise RuntimeError("the callback has failed")
        if prices := description["prices"]:
            return sum(price * args[1][unit] for unit, price in prices.items()) / 10**6
        return description["returns"]

    return call


def _with_one_argument(on_wait: Callable[[Json], None]) -> Callable[[int, float], None]:
    return lambda position, retry_after: on_wait({"position": position, "retry_after_ms": retry_after * 1000})
