"""Definitions that omit fields, and a fixed series of requests whose outcomes depend on the meaning of an omission.

A later release may give an omitted field another meaning, but only in the definitions that it stores itself. All
windows last a day, and log time stands still while a node is down, so the outcomes do not depend on the date.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from features import DAY_MS, PLACES, Resources
from launcher import Node

Json = dict[str, Any]
MILLION = 1_000_000
PRICES = {"input": MILLION, "output": 2 * MILLION, "cache_read": MILLION}
"""At these prices, each request of `_acquire` costs 1.00."""
MODELS = (
    "model:instance",
    "model:patched-early",
    "model:patched-late",
    "model:put",
    "model:put-with-price",
    "model:older:instance",
    "model:newer:instance",
    "model:newer:patched",
)
LANES = ("other", "vip", "pro:bob", "pro:ann", "own")
_OUTCOME_FIELDS = ("code", "state", "violated", "charged", "spend", "budgets", "over_budget")


def _daily(quota: int, cost: str) -> Json:
    return {"kind": "rate", "quota": quota, "window_ms": DAY_MS, "cost": cost}


def _limits(requests: int) -> Json:
    return {"requests": _daily(requests, "one"), "tokens": _daily(100 * MILLION, "load")}


def _template(resources: Resources, method: str, name: str, **body: Any) -> None:
    if "match" in body:
        body["match"] = resources.name(body["match"])
    resources.node.ok(method, f"/v1/templates/{resources.name(name)}", body)


def _acquire(resources: Resources, name: str, lane: str, **body: Any) -> Json:
    """Sends an acquire, releases its lease, and returns the outcome."""
    body = {"load": {"input": MILLION}, "lane": lane, "metadata": {"user": lane}, **body}
    status, result = resources.node.request("POST", f"{resources.path(name)}/acquire", body)
    if status == 200:
        resources.report(result, "release", used={"input": MILLION})
    outcome = {field: result.get(field) for field in _OUTCOME_FIELDS}
    return {"request": f"{resources.name(name)} in lane {lane}", "status": status, **outcome}


def populate(node: Node, place: str) -> None:
    resources = Resources(node, place)
    _models(resources)
    _lanes(resources)
    _defaults(resources)
    _plans(resources)


def _models(resources: Resources) -> None:
    """Creates overrides and nested templates, before and after the outer template gains prices and budgets."""
    node = resources.node
    _template(resources, "PUT", "tenants", match="tenant:*", limits={"spend": _daily(3 * MILLION, "spend")})
    _template(resources, "PUT", "users", match="user:*", limits={"spend": _daily(2 * MILLION, "spend")})
    _template(resources, "PUT", "older", match="model:older:*", limits=_limits(7))
    _template(resources, "PUT", "models", match="model:*", limits=_limits(6))
    node.ok("PATCH", resources.path("model:patched-early"), {"limits": {"requests": {"quota": 8}}})

    budgets, shadow_budgets = [resources.name("tenant:{lane}")], [resources.name("user:{metadata.user}")]
    bill = {"prices": PRICES, "budgets": budgets, "shadow_budgets": shadow_budgets, "usage_days": 400}
    _template(resources, "PATCH", "models", **bill, lanes={"*": {"max": {"requests": 5}}})
    node.ok("PATCH", resources.path("model:patched-late"), {"limits": {"requests": {"quota": 9}}})
    node.ok("PUT", resources.path("model:put"), {"limits": _limits(8)})
    node.ok("PUT", resources.path("model:put-with-price"), {"limits": _limits(8), "prices": PRICES})
    _template(resources, "PUT", "newer", match="model:newer:*", limits=_limits(7))
    node.ok("PATCH", resources.path("model:newer:patched"), {"queue": {"max_waiting": 10}})

    node.ok("PATCH", resources.path("tenant:raised"), {"limits": {"spend": {"quota": 4 * MILLION}}})
    for number, name in enumerate(MODELS):
        assert _acquire(resources, name, f"first-{number}")["status"] == 200


def _lanes(resources: Resources) -> None:
    """Creates lanes whose entries omit the ceiling of `*`, or that of a shorter prefix."""
    lanes = {
        "*": {"max": {"requests": 2}},
        "vip": {"weight": 3},
        "pro:*": {"max": {"tokens": 4 * MILLION}},
        "pro:ann": {"weight": 2},
        "own": {"max": {"requests": 3}},
    }
    resources.node.ok("PUT", resources.path("lanes"), {"limits": _limits(50), "lanes": lanes})
    _template(resources, "PUT", "teams", match="team:*", limits=_limits(50), lanes=lanes)
    for name in ("lanes", "team:used"):
        for lane in LANES:
            assert _acquire(resources, name, lane)["status"] == 200


def _defaults(resources: Resources) -> None:
    """Creates a priced resource without `usage_days`, and exhausted resources with and without `max_wait_ms`."""
    resources.node.ok("PUT", resources.path("priced"), {"limits": _limits(50), "prices": PRICES})
    for name, queue in {"default-wait": {}, "long-wait": {"max_wait_ms": 3 * DAY_MS}}.items():
        resources.node.ok("PUT", resources.path(name), {"limits": _limits(1), "queue": {**queue, "fail_fast": True}})
    for name in ("priced", "default-wait", "long-wait"):
        assert _acquire(resources, name, "first")["status"] == 200


def _plans(resources: Resources) -> None:
    """Creates members of a plan, and overrides that add to their template's budgets, opt out, or follow it again."""
    _template(resources, "PUT", "pro", limits={"spend": _daily(5 * MILLION, "spend")})
    for name, change in {
        "tenant:member": {"plan": resources.name("pro")},
        "tenant:capped": {"plan": resources.name("pro"), "limits": {"requests": _daily(6, "one")}},
        "model:added": {"add_budgets": [resources.name("user:{lane}:{metadata.team=none}")]},
        "model:opted-out": {"budgets": [], "prices": {}, "shadow_budgets": []},
        "model:returned": {"limits": {"requests": {"quota": 1}}, "usage_days": 1},
    }.items():
        resources.node.ok("PATCH", resources.path(name), change)
    resources.node.ok("PATCH", resources.path("model:returned"), {"follow": ["limits"]})


def read(node: Node) -> Json:
    """Returns every template, resource and instance by its name."""
    paths = {"template": "/v1/templates?limit=1000", "resource": "/v1/resources?limit=1000&instances=true"}
    return {f"{kind} {item['name']}": item for kind, path in paths.items() for item in node.ok("GET", path)["items"]}


def decide(node: Node) -> list[Json]:
    """Sends the series of requests, and returns their outcomes."""
    return [outcome for place in PLACES for outcome in _series(Resources(node, place))]


def _series(resources: Resources) -> Iterator[Json]:
    for number, name in enumerate(MODELS):
        yield from (_acquire(resources, name, f"first-{number}") for _ in range(6))
    for name in ("lanes", "team:used", "team:new"):
        yield from (_acquire(resources, name, lane) for lane in LANES for _ in range(5))
    # The quota returns in a day, so early rejection shows whether `max_wait_ms` caps the wait.
    for name in ("default-wait", "long-wait"):
        yield _acquire(resources, name, "first", wait_ms=2 * DAY_MS, hold_ms=0)

    # These changes reach the templates' instances, but no override or nested template from below level 10.
    limits = {"requests": {"quota": 20}, "added": _daily(30, "one")}
    _template(resources, "PATCH", "models", limits=limits, prices={"input": 2 * MILLION})
    _template(resources, "PATCH", "tenants", limits={"spend": {"quota": 8 * MILLION}})
    for number, name in enumerate(MODELS):
        yield from (_acquire(resources, name, f"second-{number}") for _ in range(6))
    yield from (_acquire(resources, "model:new", "raised") for _ in range(4))

    yield _acquire(resources, "priced", "second")
    for period in ("day", "month"):
        rows = resources.node.ok("GET", f"/v1/usage?period={period}&prefix={resources.name('priced')}&lane=second")
        yield {"request": f"usage of {resources.name('priced')} by {period}", "rows": len(rows["items"])}

    # A release before 0.8.0 has no plans.
    if resources.node.request("GET", f"/v1/templates/{resources.name('pro')}")[0] == 200:
        yield from _series_of_plans(resources)


def _series_of_plans(resources: Resources) -> Iterator[Json]:
    for quota in (5, 20):
        _template(resources, "PATCH", "pro", limits={"spend": {"quota": quota * MILLION}})
        for lane in ("member", "capped"):
            yield from (_acquire(resources, f"model:of-{lane}-{quota}", lane) for _ in range(6))
    for name in ("added", "opted-out", "returned"):
        yield from (_acquire(resources, f"model:{name}", name) for _ in range(6))
