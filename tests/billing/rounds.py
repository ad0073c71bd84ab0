"""Plays one round of requests for each fault.

When a fault happens, each worker has three groups of requests:

- Parked: one request for each ending, which the provider has received and suspended. It ends during the fault.
- Backlog: waiters behind a few parked requests. They have no grant yet, so they are free unless they are sent later.
- Racing: requests that started moments ago, and may be at any step.

The first two groups wait for events, so every round tests them on a machine of any speed.
"""

import asyncio
import random
import signal
import time
from collections.abc import Callable, Iterable
from dataclasses import asdict
from typing import Any

import charges
from availability.overload.slowdown import Slowdown
from cluster_api import ClusterApi
from endings import (
    BACKLOGS,
    PRICES,
    QUEUES,
    SLOTS,
    TENANTS,
    TTL_S,
    UNLIMITED,
    UNTIMED_ENDINGS,
    Request,
    Workload,
    budget,
    resource,
)
from ledger import Provider
from workers import DEADLINE_S, WORKERS, Setup, Worker

FAULTS = ("leader", "outage", "surge", "SIGSTOP", "SIGTERM", "SIGKILL")
DEATHS = ("SIGTERM", "SIGKILL")
PAUSED_BACKLOG = ("outage", "SIGKILL")
"""On a busy machine a parked request can lose its lease, and these faults would then lose the next waiter's grant."""
OUTAGE_S = 30
BACKLOG = 10
LONG_BACKLOGS = {"asyncio": 70, "typescript": 145}
"""The backlogs at a SIGKILL, which exceed the long polls that these clients keep open."""
RACING_WAVES = 4
SETTLE_S = 60
SURGE_S = 10
SURGE_RATE = 8
"""The requests that each worker starts in a second."""
SURGE_SLOWDOWN = 150
SURGE_BUSY_MIN = 0.8


class Run:
    def __init__(
        self, seed: int, cluster: Any, slowdown: Slowdown, workload: Workload, provider: Provider, setup: Setup
    ) -> None:
        self.rows: charges.Rows = {}
        self.violations: list[str] = []
        self._random = random.Random(f"rounds {seed}")
        self._cluster = cluster
        self._slowdown = slowdown
        self._workload = workload
        self._provider = provider
        self._provider_url = setup.provider_url
        self._workers = [Worker(kind, setup, workload.requests) for kind in WORKERS]
        self._api = ClusterApi(cluster.urls.values())

    async def play(self, faults: Iterable[str]) -> None:
        try:
            await self._define()
            for fault in faults:
                began = time.monotonic()
                await self._round(fault)
                print(f"{fault}: {time.monotonic() - began:.0f} s, {len(self.violations)} violations so far")
            if charges.totals(await self._api.items("usage", period="month")) != self.rows:
                self.violations.append("the monthly rows differ from the daily rows")
        finally:
            await asyncio.gather(self._api.close(), *(worker.kill() for worker in self._workers))

    async def _define(self) -> None:
        for tenant in TENANTS:
            await self._api.request("PUT", f"resources/tenant:{tenant}", json=budget())
        for name in PRICES:
            await self._api.request("PUT", f"resources/{name}", json=resource(name))

    async def _round(self, fault: str) -> None:
        await self._start_workers()
        await self._set_slots(SLOTS)
        self._provider.unparked.clear()
        requests = await self._park(fault)
        requests += await self._race(fault)
        await self._inject(fault, requests)
        self._provider.unparked.set()
        await self._set_slots(UNLIMITED)
        if fault in PAUSED_BACKLOG:
            await self._control_backlogs("resume")
        await self._ended(requests)
        await self._settle()

    async def _settle(self) -> None:
        # Leases expire and reports arrive in the background. Earlier violations would only delay the run.
        known, deadline = set(self.violations), time.monotonic() + SETTLE_S
        while True:
            overdue = time.monotonic() > deadline
            if overdue or not await self._leases(PRICES):
                self.violations = await self._check()
                if overdue or known.issuperset(self.violations):
                    return
            await asyncio.sleep(1.5)

    async def _start_workers(self) -> None:
        """Starts the workers that are not running. Their first responses identify the provider."""
        stream_usage = self._random.random() < 0.5
        stopped = [worker for worker in self._workers if not worker.processes]

        async def start(worker: Worker) -> None:
            url = await worker.start_proxy("{model}", stream_usage) if worker.kind == "proxy" else self._provider_url
            await worker.start(url, stress=True)

        await asyncio.gather(*map(start, stopped))
        first = self._submit("none", [self._workload.draw(worker.kind, "complete", "gpt") for worker in stopped])
        await self._ended(first)
        assert all(each.outcome == "read" for each in first), list(map(charges.describe, first))

    async def _park(self, fault: str) -> list[Request]:
        """Starts the parked requests and the backlogs, and waits until all of them are in place."""
        draw, parked, waiters = self._workload.draw, [], []
        for worker in WORKERS:
            size = LONG_BACKLOGS.get(worker, BACKLOG) if fault == "SIGKILL" else BACKLOG
            batch = [draw(worker, "backlog", f"backlog-{worker}") for _ in range(SLOTS + size)]
            endings = [*UNTIMED_ENDINGS, "cancelled"]
            if fault == "leader" or (fault == "outage" and self._random.random() < 0.5):
                # The blocking worker can cancel only one call.
                for each in batch[-1:] if worker == "blocking" else batch:
                    each.ending, each.call.cancellable = "cancelled backlog", True
                if worker == "blocking":
                    endings.remove("cancelled")
            parked += batch[:SLOTS] + [draw(worker, ending) for ending in endings]
            waiters += batch[SLOTS:]
        timed = [draw(worker, "timed out") for worker in WORKERS]
        for each in parked + waiters + timed:
            each.parked = True

        await self._arrived(self._submit(fault, parked))
        if fault in PAUSED_BACKLOG:
            await self._control_backlogs("pause")
        self._submit(fault, waiters)
        deadline = time.monotonic() + DEADLINE_S
        while missing := {each.call.lane for each in waiters if not each.attempts} - await self._leases(BACKLOGS):
            assert time.monotonic() < deadline, f"requests did not reach the queue: {missing}"
            await asyncio.sleep(0.3)
        # These come last, so that their time runs out during the fault, and not in the rush above.
        await self._arrived(self._submit(fault, timed))
        return parked + waiters + timed

    async def _race(self, fault: str) -> list[Request]:
        draw, racing = self._workload.draw, []
        for _ in range(RACING_WAVES):
            wave = [
                draw(worker, self._random.choice(UNTIMED_ENDINGS), model)
                for worker in WORKERS
                for model in (None, "busy")
            ]
            racing += self._submit(fault, wave)
            await asyncio.sleep(self._random.uniform(0, 0.2))
        return racing

    async def _inject(self, fault: str, requests: list[Request]) -> None:
        """Causes a fault, ends the parked requests during it, and repairs it. A surge adds to `requests`."""
        unfinished = [each for each in requests if not each.outcome]
        if fault in ("leader", "outage", *DEATHS):
            for each in unfinished:
                each.may_lose_grant = not each.parked and len(each.attempts) < len(each.replies)
        if fault in DEATHS:
            await self._end_workers(fault, requests, unfinished)
        elif fault == "leader":
            node = await asyncio.to_thread(self._cluster.kill_leader, "gpt")
            await self._unpark(unfinished)
            await self._api.request("GET", "resources/gpt/stats")
            self._cluster.spawn(node)
        elif fault == "outage":
            self._cluster.kill(*self._cluster.urls)
            await asyncio.gather(self._unpark(unfinished), asyncio.sleep(OUTAGE_S))
            for node in self._cluster.urls:
                self._cluster.spawn(node)
        elif fault == "surge":
            requests += await self._surge(unfinished)
        else:
            await self._freeze_workers()
            await self._unpark(unfinished)

    async def _unpark(self, requests: list[Request]) -> None:
        cancelled = [each for each in requests if each.call.cancellable and not each.outcome]
        for worker in self._workers:
            worker.send(cancel=[each.call.lane for each in cancelled if each.worker == worker.kind])
        await self._ended(cancelled)
        self._provider.unparked.set()

    async def _surge(self, unfinished: list[Request]) -> list[Request]:
        """Overloads slowed nodes with new requests, and returns those. The parked requests end halfway through.

        A surge excuses no charge: a request that gives up must be free, and every report must arrive.
        """
        draw, surge = self._workload.draw, []

        async def arrive(seconds: float) -> None:
            for _ in range(round(seconds * SURGE_RATE)):
                surge.extend(
                    self._submit("surge", [draw(each, self._random.choice(UNTIMED_ENDINGS)) for each in WORKERS])
                )
                await asyncio.sleep(1 / SURGE_RATE)

        self._slowdown.start("cpu", SURGE_SLOWDOWN)
        await arrive(SURGE_S / 2)
        await asyncio.gather(self._unpark(unfinished), arrive(SURGE_S / 2))
        # The clients retry and clean up while the nodes are still slow.
        await asyncio.sleep(SURGE_S)
        self._slowdown.stop()
        busy_s = max(self._slowdown.busy_s())
        assert busy_s >= SURGE_BUSY_MIN * SURGE_S, f"the surge kept no node busy: {busy_s:.1f} s"
        return surge

    async def _freeze_workers(self) -> None:
        """Suspends the workers until their leases have expired, including those that are granted meanwhile."""
        for worker in self._workers:
            worker.processes[0].send_signal(signal.SIGSTOP)
        self._provider.unparked.set()
        await self._set_slots(2 * SLOTS)
        await asyncio.sleep(TTL_S + 2)
        for worker in self._workers:
            worker.processes[0].send_signal(signal.SIGCONT)

    async def _end_workers(self, fault: str, requests: list[Request], unfinished: list[Request]) -> None:
        # An exit reports what has been read when it begins. A stream may continue while it waits for that release.
        read = {each.call.lane: each.text_read for each in unfinished}
        lost = set().union(*await asyncio.gather(*(worker.end(signal.Signals[fault]) for worker in self._workers)))
        waiting = await self._leases(["busy"], state="waiting")
        for each in unfinished:
            each.outcome, each.text_read = "died", read[each.call.lane]
            each.may_lose_grant &= each.call.lane not in waiting
        for each in requests:
            each.may_lose_report = fault == "SIGKILL" or not each.parked or each.call.lane in lost

    async def _check(self) -> list[str]:
        requests = self._workload.requests
        found = [f"a lease has not ended: {charges.describe(requests[lane])}" for lane in await self._leases(PRICES)]
        self.rows = charges.totals(await self._api.items("usage"))
        found += [f"a row has an unknown lane: {lane}" for lane in self.rows.keys() - requests.keys()]
        for lane, request in requests.items():
            found += charges.check_request(request, self.rows.get(lane, {}))
        for tenant in TENANTS:
            usage = await self._api.request("GET", f"resources/tenant:{tenant}/usage")
            found += charges.check_budget(tenant, usage["limits"], requests.values(), self.rows)
        return found

    def _submit(self, fault: str, requests: list[Request]) -> list[Request]:
        for each in requests:
            each.fault = fault
        for worker in self._workers:
            worker.send(start=[asdict(each.call) for each in requests if each.worker == worker.kind])
        return requests

    async def _arrived(self, requests: list[Request]) -> None:
        await self._until(
            "requests did not reach the provider",
            requests,
            lambda each: each.outcome or (each.attempts and each.text_read == each.attempts[-1].text_sent),
        )

    async def _ended(self, requests: list[Request]) -> None:
        await self._until("workers hang", requests, lambda each: each.outcome)

    async def _until(self, failure: str, requests: list[Request], done: Callable[[Request], object]) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while late := [each for each in requests if not done(each)]:
            assert time.monotonic() < deadline, "\n".join(
                [
                    failure,
                    *(f"{each.worker}, {each.ending}, fault {each.fault}: {charges.describe(each)}" for each in late),
                ]
            )
            await asyncio.sleep(0.05)

    async def _set_slots(self, quota: int) -> None:
        for name in QUEUES:
            await self._api.request("PATCH", f"resources/{name}", json={"limits": {"slots": {"quota": quota}}})

    async def _control_backlogs(self, action: str) -> None:
        for name in BACKLOGS:
            await self._api.request("POST", f"resources/{name}/{action}", json={})

    async def _leases(self, resources: Iterable[str], **query: str) -> set[str]:
        """Returns the lanes that have a held or waiting lease."""
        return {
            lease["lane"] for name in resources for lease in await self._api.items(f"resources/{name}/leases", **query)
        }
