"""Resources that record what requests are charged and billed."""

from __future__ import annotations

from typing import Any, NamedTuple
from urllib.parse import quote

from waiting import eventually

from . import Json
from .admin import Admin

PRICES = {"input": 1_000_000, "cache_read": 1_000_000, "output": 10_000_000}
"""A token costs one millionth as input, and ten as output."""
ONE_CHAT = 210
"""The price of 10 input and 20 output tokens, in millionths."""
ESTIMATE = 2010
"""The price of a first estimate: 10 tokens of input, and 200 of output."""


def per_minute(quota: int, cost: str = "load") -> Json:
    return {"kind": "rate", "quota": quota, "window_ms": 60_000, "cost": cost}


def per_day(quota: int, cost: str = "load") -> Json:
    return {**per_minute(quota, cost), "window_ms": 86_400_000}


COUNTERS = {
    name: {**per_day(100_000, cost), "window_ms": 172_800_000}
    for name, cost in (("leases", "one"), ("input", "input"), ("output", "output"))
}
"""Limits that only usage changes, because no provider's header has such a long window."""


def by_model(name: str) -> str:
    """Returns the pattern that gives a request for the model `m` the resource `name`."""
    return name.replace("/m", "/{model}")


def create_template(node: Admin, **definition: Any) -> str:
    """Creates a template with a new pattern, and returns the name of its future instance for the model `m`."""
    name = node.create()
    node.request("DELETE", f"/resources/{quote(name, safe='')}")
    prefix = name.removesuffix("/m")
    node.request("PUT", f"/templates/{prefix}", {"match": f"{prefix}/*", **definition})
    return name


def create_priced(node: Admin, **definition: Any) -> str:
    """Creates a resource with `COUNTERS`, `PRICES` and a dedicated, ample budget."""
    budget = node.create(limits={"cap": per_day(10**9, "spend")})
    return node.create(**{"limits": COUNTERS, "prices": PRICES, "budgets": [budget], "usage_days": 2, **definition})


def idle_stats(node: Admin, name: str) -> Any:
    """Returns the stats once no lease is held."""
    node.await_stats(name, held=0)
    return node.stats(name)


def of_limits(stats: Json, field: str) -> Json:
    """Returns one field, such as `remaining`, of each limit that has it."""
    return {name: limit[field] for name, limit in stats["limits"].items() if field in limit}


def await_remaining(node: Admin, name: str, **expected: int) -> None:
    eventually(f"{name} has {expected} left", lambda: of_limits(node.stats(name), "remaining") == expected)


def usage_rows(node: Admin, name: str) -> Any:
    return node.request("GET", f"/usage?prefix={quote(name, safe='')}")["items"]


class Bill(NamedTuple):
    """The two parts of a spend, in millionths."""

    measured: int = 0
    estimated: int = 0


def bill_of(node: Admin, name: str) -> Bill:
    """Returns the spend of a resource once no lease is held, and asserts that its budget has been charged as much."""
    node.await_stats(name, held=0)
    rows = usage_rows(node, name)
    spend, estimated = (sum(row.get(field, 0) for row in rows) for field in ("spend", "estimated_spend"))
    for budget in node.request("GET", f"/resources/{quote(name, safe='')}").get("budgets", []):
        assert node.charged(budget) == {"cap": spend}
    return Bill(spend - estimated, estimated)
