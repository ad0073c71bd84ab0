#!/usr/bin/env python3
"""A client of the `sharing` scenario. It takes the arguments of clients.py."""

from __future__ import annotations

import asyncio
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from calls import Answer
from clients import Client
from sharing_workload import LANES, MEMBERS, slots, templates
from workload import Resource

_TIMEOUT_S = 4.0
_USERS = 4
_VISITORS = 400
# A guest returns after this time, which is longer than an idle instance is kept.
_GUEST_RETURNS_S = 65
_POOL = "pool"
# The relative request rates.
_TARGETS = {"fair": 4, "reserved": 2, "metered": 2, "minute": 1, "user:*": 4, "guest:*": 1, "visitor:*": 1, _POOL: 3}
_TARGETS |= dict.fromkeys(MEMBERS[:2], 1)


class SharingClient(Client):
    """Adds lanes, instances and pools to the requests of an ordinary client."""

    def __init__(self, directory: Path, number: int, seed: int) -> None:
        super().__init__(directory, number, seed)
        [region] = self.load.regions
        self._targets = {each.name: each for each in (*self.load.resources, *templates(region).values())}
        self._targets[_POOL] = replace(self._targets[MEMBERS[0]], name=_POOL)
        self._is_overriding = False

    def _bear(self) -> None:
        self._born += 1
        [name] = self.random.choices(list(_TARGETS), list(_TARGETS.values()))
        resource = self._targets[name]
        weights = {self.hold: 5, self.try_once: 3, self.poll: 3, self.hang_up: 1, self.forget: 1}
        if name == "user:*":
            resource = replace(resource, name=f"user:{self.random.randint(1, _USERS)}")
            weights |= {self.change_template: 1, self.override: 1}
        elif name == "guest:*":
            resource = replace(resource, name=f"guest:{int(time.monotonic()) % _GUEST_RETURNS_S}")
            weights = {self.try_once: 1}
        elif name == "visitor:*":
            resource = replace(resource, name=f"visitor:{self.random.randrange(_VISITORS)}")
            weights = {self.try_once: 1}
        elif name in MEMBERS:
            weights |= {self.pause: 1}
        [action] = self.random.choices(list(weights), list(weights.values()))
        self._begin(action(resource, f"c{self.number}-{self._born}-{action.__name__}"))

    def asks(self, resource: Resource, wait_ms: int, hold_ms: int) -> dict[str, Any]:
        body = super().asks(resource, wait_ms, hold_ms)
        if resource.name in LANES:
            body["lane"] = self.random.choice(LANES[resource.name])
        elif resource.name == _POOL:
            body["any_of"] = self.random.sample(MEMBERS, self.random.randint(2, len(MEMBERS)))
        return body

    async def acquire_once(self, resource: Resource, key: str, asks: dict[str, Any]) -> Answer:
        if resource.name != _POOL:
            return await super().acquire_once(resource, key, asks)
        timeout_s = _TIMEOUT_S + asks["hold_ms"] / 1000
        return await self.caller.call(
            self.node(resource), "POST", "/v1/acquire", asks, timeout_s, key, do="acquire", resource=_POOL, **asks
        )

    async def pause(self, resource: Resource, key: str) -> None:
        """Pauses a member of the pool briefly."""
        body = {"for_ms": self.random.randint(100, 800)}
        await self._change(
            resource, "POST", f"/v1/resources/{resource.name}/pause", body, key, do="pause", resource=resource.name
        )

    async def change_template(self, resource: Resource, key: str) -> None:
        """Changes the concurrency of all users."""
        limits = {"slots": {"quota": self.random.choice((1, 2))}}
        record = {"do": "patch", "resource": "user:*", "limits": limits}
        await self._change(resource, "PATCH", "/v1/templates/users", {"limits": limits}, key, **record)

    async def override(self, resource: Resource, key: str) -> None:
        """Gives one user its own limits for a few seconds.

        Deleting an instance would discard its leases. Each name therefore has a single client that
        overrides it, and that client stops for good if it cannot tell whether the override exists.
        """
        if self._is_overriding or resource.name != f"user:{self.number}":
            return
        self._is_overriding = True
        path, record = f"/v1/resources/{resource.name}", {"do": "put", "resource": f"override of {resource.name}"}
        spec = replace(resource, limits=resource.limits | slots(self.random.choice((1, 3)))).spec()
        if await self._change(resource, "PUT", path, spec, key, spec=spec, **record):
            await asyncio.sleep(self.random.uniform(1, 4))
            self._is_overriding = not await self._change(resource, "DELETE", path, {}, f"{key}-end", spec={}, **record)

    async def _change(
        self, near: Resource, method: str, path: str, body: dict[str, Any], key: str, **record: Any
    ) -> bool:
        """Retries a change until its outcome is known. Returns true if it succeeded."""
        answers: list[Answer] = []

        async def attempt() -> Answer:
            answers.append(await self.caller.call(self.node(near), method, path, body, _TIMEOUT_S, key, **record))
            return answers[-1]

        await self.settle(attempt)
        return answers[-1].outcome == "ok"


if __name__ == "__main__":
    asyncio.run(SharingClient(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])).live([]))
