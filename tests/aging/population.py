"""A constant number of tenants, users, named resources and API keys that keep turning over, and their ledger."""

from __future__ import annotations

import random
from collections import Counter, deque
from datetime import date
from typing import Any
from urllib.parse import quote

from launcher import Node

TENANTS = 1_000
NEW_TENANTS = 5
"""In each turn, this many tenants arrive, and as many leave for good."""
BATCH = 250
KEPT = 20
"""The number of named resources, and of keys, at any time."""
MODELS = {"chat": (3, 35), "audit": (7, 400)}
"""The price of a unit of load in millionths, and `usage_days`."""
PER_MINUTE = {"rate": {"kind": "rate", "quota": 10**9, "window_ms": 60_000}}

Invoices = Counter[tuple[str, str, str]]
"""Spend by month, resource and lane."""


def define(node: Node) -> None:
    cap = {"kind": "rate", "quota": 10**12, "period": "month", "cost": "spend"}
    node.ok("PUT", "/v1/templates/tenants", {"match": "tenant:*", "limits": {"cap": cap}})
    node.ok("PUT", "/v1/templates/users", {"match": "user:*", "limits": PER_MINUTE})
    for name, (price, days) in MODELS.items():
        billing = {"prices": {"load": price * 10**6}, "usage_days": days, "budgets": ["tenant:{lane}"]}
        node.ok("PUT", f"/v1/resources/{name}", {"limits": PER_MINUTE, **billing})


def acquire(node: Node, items: list[dict[str, Any]]) -> list[str]:
    leases = node.ok("POST", "/v1/acquire:batch", {"items": items})["items"]
    assert all(lease.get("state") == "held" for lease in leases), leases
    return [lease["id"] for lease in leases]


def use_once(node: Node, tenants: int) -> None:
    for first in range(0, tenants, BATCH):
        lanes = range(first, min(first + BATCH, tenants))
        leases = acquire(node, [{"resource": "chat", "lane": f"t{lane:05}"} for lane in lanes])
        node.ok("POST", "/v1/release:batch", {"items": [{"id": lease} for lease in leases]})


def invoices(node: Node, first: date, last: date) -> Invoices:
    found: Invoices = Counter()
    cursor = ""
    while cursor is not None:
        page = node.ok("GET", f"/v1/usage?period=month&from={first}&to={last}&limit=1000&cursor={quote(cursor)}")
        found.update({(row["month"], row["resource"], row["lane"]): row["spend"] for row in page["items"]})
        cursor = page["next_cursor"]
    return found


class Population:
    def __init__(self, batches: int) -> None:
        self.ledger: Invoices = Counter()
        self._batches, self._turn, self._random = batches, 0, random.Random(1)
        self._keys: deque[str] = deque()

    def turn(self, node: Node, today: date) -> None:
        """Replaces a few members, and sends the traffic between two checkpoints."""
        self._turn += 1
        node.ok("PUT", f"/v1/resources/job-{self._turn}", {"limits": PER_MINUTE})
        key = {"name": "workers", "scopes": [{"action": "acquire"}], "expires_in_ms": 30 * 86_400_000}
        if self._turn == 1:
            node.ok("POST", "/v1/keys", {"name": "administrator", "scopes": [{"action": "cluster"}]})
        self._keys.append(node.ok("POST", "/v1/keys", key)["id"])
        if self._turn > KEPT:
            node.ok("DELETE", f"/v1/resources/job-{self._turn - KEPT}")
            oldest = self._keys.popleft()
            # The other half expires.
            if self._turn % 2:
                node.ok("DELETE", f"/v1/keys/{oldest}")
        for _ in range(self._batches):
            self._work(node, f"{today:%Y-%m}")

    def _work(self, node: Node, month: str) -> None:
        items, releases = [self._request() for _ in range(BATCH)], []
        for item, lease in zip(items, acquire(node, items), strict=True):
            used = item["load"]
            # The others expire, and are billed their load.
            if self._random.random() < 0.95:
                used = self._random.randint(1, 200)
                releases.append({"id": lease, "used": used})
            if item["resource"] in MODELS:
                self.ledger[month, item["resource"], item["lane"]] += used * MODELS[item["resource"]][0]
        node.ok("POST", "/v1/release:batch", {"items": releases})

    def _request(self) -> dict[str, Any]:
        names = ["chat", "audit", f"user:{self._random.getrandbits(48)}", f"job-{self._turn}"]
        [resource] = self._random.choices(names, [60, 4, 35, 1])
        tenant = self._turn * NEW_TENANTS + self._random.randrange(TENANTS)
        return {"resource": resource, "lane": f"t{tenant:05}", "load": 100, "ttl_ms": 120_000}
