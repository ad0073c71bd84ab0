"""Plays rounds of pooled requests whose two deployments are in different regions.

The workers and `east` are in the first of three regions, and `west` is in the second. No fault excuses a charge:
a grant that a partition hides from its worker must be free, and every report must arrive afterwards.
"""

import asyncio
from collections.abc import Iterable

import charges
import net
from endings import POOL, PRICES, SLOTS, STREAM_ENDINGS, TENANTS, UNLIMITED, Request, budget, resource
from instructions import Route
from rounds import Run

PARTITIONS = ("no partition", "far region", "own region", "link")
POOL_WORKERS = ("blocking", "asyncio", "typescript")
POOL_ENDINGS = ("complete", "complete", "complete", "failed over", *STREAM_ENDINGS)
BACKLOG = 8
CUT_S = (4, 25)
"""A long partition outlasts the leases and the queue positions in the far region."""


class PartitionedRun(Run):
    async def play(self, faults: Iterable[str]) -> None:
        self._workers = [worker for worker in self._workers if worker.kind in POOL_WORKERS]
        await super().play(faults)

    async def _define(self) -> None:
        for tenant in TENANTS:
            definition = {**budget(), "placement": "global", "regional_copies": True}
            await self._api.request("PUT", f"resources/tenant:{tenant}", json=definition)
        for name in PRICES:
            region = self._cluster.region_name(2 if name == "west" else 1)
            await self._api.request("PUT", f"resources/{name}", json={**resource(name), "placement": region})

    async def _round(self, fault: str) -> None:
        await self._start_workers()
        await self._set_pool_slots(SLOTS, SLOTS)
        requests = await self._fill(fault)
        # Free slots in the far region grant waiters and tries at about the time of the cut.
        if self._random.random() < 0.7:
            await self._set_pool_slots(SLOTS, UNLIMITED)
        requests += await self._race(fault)
        await asyncio.to_thread(self._cut, fault)
        healing = asyncio.create_task(asyncio.sleep(self._random.uniform(*CUT_S) * (fault != "no partition")))
        requests += await self._race(fault)
        await self._unpark(requests)
        # The own region serves all requests, however long the partition lasts.
        await self._ended(requests)
        await healing
        net.heal(self._cluster.plan.tag)
        await self._settle()

    async def _fill(self, fault: str) -> list[Request]:
        """Parks a request in each slot of both regions, and queues a backlog behind them."""
        self._provider.unparked.clear()
        parked: list[Request] = []
        # The workers skip a region until their probes have found it again.
        while len(await self._leases(["west"], state="held")) < SLOTS:
            assert len(parked) < 100, "the far region is not used"
            each = self._draw(POOL_WORKERS[len(parked) % len(POOL_WORKERS)], "complete")
            each.parked = True
            parked += self._submit(fault, [each])
            await asyncio.sleep(0.4)
        waiters = [self._draw(worker) for worker in POOL_WORKERS for _ in range(BACKLOG)]
        # The blocking worker can cancel only one call.
        waiters += [self._draw(worker, "cancelled") for worker in (*POOL_WORKERS, *POOL_WORKERS[1:] * 3)]
        self._random.shuffle(waiters)
        self._submit(fault, waiters)
        await asyncio.sleep(self._random.uniform(0.5, 2))
        return parked + waiters

    async def _race(self, fault: str) -> list[Request]:
        """Starts requests, and cancels some of them about when their tries reach the far region."""
        racing = self._submit(fault, [self._draw(worker) for worker in POOL_WORKERS for _ in range(2)])
        cancelled = self._submit(fault, [self._draw(worker, "cancelled") for worker in POOL_WORKERS[1:]])
        await asyncio.sleep(self._random.uniform(0.02, 0.1))
        for worker in self._workers[1:]:
            worker.send(cancel=[each.call.lane for each in cancelled if each.worker == worker.kind])
        await self._ended(cancelled)
        return racing + cancelled

    async def _check(self) -> list[str]:
        requests = self._workload.requests.values()
        failed = [each for each in requests if each.ending == "complete" and each.outcome != "read"]
        return [*await super()._check(), *(f"a request failed: {charges.describe(each)}" for each in failed)]

    def _draw(self, worker: str, ending: str | None = None) -> Request:
        request = self._workload.draw(worker, ending or self._random.choice(POOL_ENDINGS), "gpt")
        request.call.route = Route(pool=POOL)
        return request

    def _cut(self, fault: str) -> None:
        tag = self._cluster.plan.tag
        if fault == "link":
            net.cut_link(tag, 1, 2)
        elif fault != "no partition":
            net.cut(tag, [1 if fault == "own region" else 2])

    async def _set_pool_slots(self, *quotas: int) -> None:
        for name, quota in zip(POOL, quotas, strict=True):
            await self._api.request("PATCH", f"resources/{name}", json={"limits": {"slots": {"quota": quota}}})
