"""The resources of a run, and their workers. Each region has one Python client, which knows that region's nodes.

Regions are named by their relation to the fault, so that two runs are comparable wherever their leaders are: the sick
node is in `home`. Each region works on an ample resource of its own and on a global one. Further workers compete for
two locks, a rate and the tenants' budgets, which safety.py checks.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import Coroutine, Iterator
from typing import Any

import ratequeue
import ratequeue.aio
from stage import Stage

from .cases import GRACE_S, Case
from .record import RATE_QUOTA, RATE_WINDOW_S, TENANT_CAP, Grant

_SITES = ("home", "second", "third")
_HOLD_S = 0.2
# Enough for about 200 log entries a second.
_BACKLOG_WORKERS = 20
_LOCK_HOLD_S = 2.0
_TTL_S = 10
_POLL_S = 0.7
_TENANT_VISIT_S = 4
# The time in which connected regions learn of each other's spend, according to docs/guarantees.md.
_COPIES_LAG_S = 2.0
_PROBES_AT_S = (GRACE_S, GRACE_S + 3, GRACE_S + 6)
_AMPLE = {"kind": "rate", "quota": 1_000_000, "window_ms": 600_000}


def _definitions(placements: dict[str, str]) -> Iterator[tuple[str, dict[str, Any]]]:
    def resource(name: str, placement: str, limit: dict[str, Any], **more: Any) -> tuple[str, dict[str, Any]]:
        return f"resources/{name}", {"placement": placement, "limits": {"limit": limit}, **more}

    cap = {"kind": "rate", "algorithm": "fixed_window", "period": "month", "cost": "spend", "quota": TENANT_CAP}
    tenants = {"match": "tenant:*", "placement": "global", "regional_copies": True, "limits": {"cap": cap}}
    yield "templates/tenants", tenants
    for site, region in placements.items():
        yield resource(site, region, _AMPLE)
        yield resource(f"model-{site}", region, _AMPLE, budgets=["tenant:{lane}"], prices={"load": 1_000_000})
    yield resource("global", "global", _AMPLE)
    yield resource("lock-home", placements["home"], {"kind": "concurrency", "quota": 1})
    yield resource("lock-global", "global", {"kind": "concurrency", "quota": 1})
    yield resource("rate", placements["home"], {"kind": "rate", "quota": RATE_QUOTA, "window_ms": RATE_WINDOW_S * 1000})


class Workers:
    def __init__(self, stage: Stage, case: Case, regions: list[str], warm_up_s: float) -> None:
        """Creates the resources. The fault is due `warm_up_s` later."""
        self.grants: list[Grant] = []
        self.errors: list[tuple[float, str, str]] = []
        self.probes: list[tuple[str, bool]] = []
        self._case = case
        placements = dict(zip(_SITES, regions, strict=False))
        for path, spec in _definitions(placements):
            status, body = stage.ask("PUT", f"/v1/{path}", spec)
            stage.confirm(status < 300, f"{path} is created: {body}")
        # The other regions learn of a new resource after its creator.
        time.sleep(case.round_trip_ms / 1000)

        self._rng = random.Random(f"workers {case.seed}")
        self._clients = {}
        for site, region in placements.items():
            urls = [f"http://{stage.node(node).http}" for node in stage.regions[region]]
            self._clients[site] = ratequeue.aio.AsyncClient(self._rng.sample(urls, len(urls)), api_key="unused")
        self.streams = [f"{site}/{resource}" for site in placements for resource in (site, "global")]
        self.ample = [*placements, "global"]
        self._began = time.monotonic() + warm_up_s
        self._is_stopping = False

    def now(self) -> float:
        return time.monotonic() - self._began

    async def sleep_until(self, at_s: float) -> None:
        await asyncio.sleep(at_s - self.now())

    async def run(self) -> None:
        """Works until `stop`, and lets the open requests end."""
        async with contextlib.AsyncExitStack() as stack:
            for client in self._clients.values():
                await stack.enter_async_context(client)
            await asyncio.gather(*self._workers())

    def stop(self) -> None:
        self._is_stopping = True

    def _workers(self) -> Iterator[Coroutine[None, None, None]]:
        case, sites = self._case, list(self._clients)
        for site in sites:
            for _ in range(_BACKLOG_WORKERS if case.row == "backlog" else 1):
                yield self._work(site, site, _HOLD_S, _HOLD_S)
            # An acquire and a release take up to two round trips each. At this pace, the work of a healthy region
            # does not depend on the region of the global leader.
            yield self._work(site, "global", _HOLD_S, _HOLD_S + 4 * case.round_trip_ms / 1000)
        for site in (sites[0], sites[-1]):
            yield self._work(site, "lock-home", _LOCK_HOLD_S, _LOCK_HOLD_S)
            yield self._work(site, "lock-global", _LOCK_HOLD_S, _LOCK_HOLD_S)
        yield self._work("home", "rate", 0, _POLL_S)
        yield self._work("home", "model-home", 0, _POLL_S)

    async def _work(self, site: str, resource: str, hold_s: float, interval_s: float) -> None:
        # Workers that start together would share their requests and log entries.
        await asyncio.sleep(self._rng.uniform(0, interval_s))
        while not self._is_stopping:
            started = self.now()
            tenant = f"visit{started // _TENANT_VISIT_S:.0f}" if resource.startswith("model") else None
            await self._call(site, resource, hold_s, tenant)
            await self.sleep_until(started + interval_s)

    async def _call(self, site: str, resource: str, hold_s: float, tenant: str | None) -> str:
        """Returns "granted", "rejected" or "failed". Only a request that will hold its lease waits in the queue."""
        stream, sent = f"{site}/{resource}", self.now()
        acquire = self._clients[site].acquire(resource, lane=tenant, ttl=_TTL_S, timeout=None if hold_s else 0)
        try:
            async with acquire as lease:
                received, token = self.now(), None
                expiry = received + lease.expires_in
                with contextlib.suppress(ratequeue.LeaseLost):
                    token = lease.fencing_token
                await asyncio.sleep(hold_s)
                ended = min(expiry, self.now())
                self.grants.append(
                    Grant(
                        stream=stream,
                        resource=resource,
                        tenant=tenant,
                        token=token,
                        sent=sent,
                        received=received,
                        ended=ended,
                    )
                )
        except ratequeue.Rejected:
            return "rejected"
        except ratequeue.RateQueueError as error:
            self.errors.append((self.now(), stream, repr(error)))
            return "failed"
        return "granted"

    async def probe_copies(self) -> None:
        """Tests whether spend leaves the sick node's region in time, and whether spend and pauses reach it."""
        async with asyncio.TaskGroup() as tasks:
            for at_s in _PROBES_AT_S:
                await self.sleep_until(at_s)
                tasks.create_task(self._probe_spend(f"outbound-{at_s:.0f}", "home", "second"))
                tasks.create_task(self._probe_spend(f"inbound-{at_s:.0f}", "third", "home"))
                tasks.create_task(self._probe_pause(f"pause-{at_s:.0f}"))

    async def _probe_spend(self, tenant: str, first: str, then: str) -> None:
        outcomes = {await self._call(first, f"model-{first}", 0, tenant) for _ in range(TENANT_CAP)}
        self.probes.append((tenant, outcomes == {"granted"} and await self._soon_rejects(then, tenant)))

    async def _probe_pause(self, tenant: str) -> None:
        try:
            await self._clients["second"].resources.pause(f"tenant:{tenant}")
        except ratequeue.Unavailable:
            self.probes.append((tenant, False))
        else:
            self.probes.append((tenant, await self._soon_rejects("home", tenant)))

    async def _soon_rejects(self, site: str, tenant: str) -> bool:
        await asyncio.sleep(_COPIES_LAG_S)
        return await self._call(site, f"model-{site}", 0, tenant) == "rejected"
