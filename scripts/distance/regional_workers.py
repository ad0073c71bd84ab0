"""Creates the resources of a case, and acquires them over HTTP."""

from __future__ import annotations

import asyncio
import itertools
import time
from dataclasses import dataclass
from typing import Any

from calls import Caller
from cases import BATCH_ITEMS, HOLD_S, LANES, Case

Json = dict[str, Any]

_WAIT_MS = 30_000
_TIMEOUT_S = 40.0


@dataclass
class Grant:
    """A lease as its worker saw it. Times are seconds of the simulation's monotonic clock."""

    resource: str
    region: int
    sent: float
    received: float
    # The earlier of the release and the expiry that the response announced.
    ended: float


class Nodes:
    """Sends each region's requests to one of its nodes."""

    def __init__(self, client: Caller) -> None:
        self._client = client

    async def send(
        self, region: int, method: str, path: str, body: Json, key: str | None = None, timeout_s: float = _TIMEOUT_S
    ) -> Json:
        """Returns the body of the response, which is empty if there was none."""
        response = await self._client.call(region, method, f"/v1/{path}", body, timeout_s, key, do=path)
        return dict(response.body)


class Target:
    """The resource or pool that a workload acquires, and the workload's results."""

    def __init__(self, nodes: Nodes, case: Case, name: str) -> None:
        self.grants: list[Grant] = []
        self.errors: list[str] = []
        self._nodes, self._case, self._name = nodes, case, name
        self._members = [f"{name}-{number}" for number in range(case.members)]
        self._numbers = itertools.count()
        self._releases: set[asyncio.Task[Json]] = set()

    async def create(self, region: int, placement: str, scale: int = 1) -> None:
        """Creates the members, with `scale` times the case's quota."""
        case = self._case
        spec: Json = {"placement": placement, "grants": case.grants, "limits": {"limit": case.limit(scale)}}
        budgets: dict[str, Json] = {}
        if case.sharing == "budget":
            cap = {"kind": "rate", "cost": "one", "quota": 1_000_000, "window_ms": 86_400_000}
            budgets[f"{self._name}-budget"] = {"placement": placement, "limits": {"cap": cap}}
            spec["budgets"] = list(budgets)
        for name, body in (budgets | dict.fromkeys(self._members, spec)).items():
            response = await self._nodes.send(region, "PUT", f"resources/{name}", body)
            if "version" not in response:
                raise RuntimeError(f"cannot create {name}: {response}")

    async def call(self, region: int) -> None:
        """Sends one request of the case's kind, and uses each of its leases."""
        is_batch = self._case.request == "batch"
        items = dict(self._item() for _ in range(BATCH_ITEMS if is_batch else 1))
        sent = time.monotonic()
        first: list[Json | None] = [None] * len(items)
        if is_batch:
            batch = [item | {"resource": self._members[0], "key": key} for key, item in items.items()]
            response = await self._nodes.send(region, "POST", "acquire:batch", {"items": batch})
            first = response.get("items", [response] * len(items))
        await asyncio.gather(
            *(self._use(region, sent, key, items[key], lease) for key, lease in zip(items, first, strict=True))
        )

    def _item(self) -> tuple[str, Json]:
        """Returns the idempotency key and the body of the next acquire."""
        number = next(self._numbers)
        item: Json = {"wait_ms": _WAIT_MS}
        if self._case.algorithm == "slots":
            item["ttl_ms"] = self._case.ttl_ms
        if self._case.sharing == "lanes":
            item["lane"] = LANES[number % len(LANES)]
        if self._case.request == "pool":
            item["any_of"] = self._members
        return f"{self._name}-{number}", item

    async def _use(self, region: int, sent: float, key: str, item: Json, lease: Json | None) -> None:
        """Waits for the lease as the clients do, holds it, and releases it in the background."""
        path = "acquire" if "any_of" in item else f"resources/{self._members[0]}/acquire"
        while lease is None or (lease.get("state") == "waiting" and "code" not in lease):
            lease = await self._nodes.send(region, "POST", path, item | {"hold_ms": _WAIT_MS}, key)
        if lease.get("state") != "held":
            self.errors.append(lease.get("code", "no response"))
            await asyncio.sleep(HOLD_S)
            return

        received = time.monotonic()
        grant = Grant(lease["resource"], region, sent, received, received + lease["expires_in_ms"] / 1000)
        self.grants.append(grant)
        if self._case.algorithm == "slots":
            await asyncio.sleep(HOLD_S)
        grant.ended = min(grant.ended, time.monotonic())
        release = asyncio.create_task(self._nodes.send(region, "POST", f"leases/{lease['id']}/release", {}))
        self._releases.add(release)
        release.add_done_callback(self._releases.discard)
