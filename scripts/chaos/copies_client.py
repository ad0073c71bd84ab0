#!/usr/bin/env python3
"""The client of copies_workload.py: copies_client.py DIRECTORY SEED. It runs until SIGTERM."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import sys
import time
from pathlib import Path
from random import Random
from typing import Any

import workload
from budget_client import TenantCaller
from budget_workload import HISTORY
from calls import Answer
from copies_tenants import GLOBAL, Stream, streams
from history import History

_IN_FLIGHT_MAX = 100
# Longer than any outage, so that a retry finds its lease still held and the bill is known.
_TTL_MS = 40_000
_SHORT_TTL_MS = 1_500
_WAIT_MS = 2_000
_TIMEOUT_S = 5.0
_RETRY_S = 35.0
# A copy is evicted 60 s after its last use.
_ABSENCE_S = 73.0


class Tenants:
    """Sends the requests of all tenants."""

    def __init__(self, directory: Path, seed: int) -> None:
        load = workload.read(directory / "workload.json")
        self._regions: dict[str, list[int]] = load.regions
        self._random = Random(f"copies {seed}")
        self._caller = TenantCaller(load.places, History(directory / HISTORY))
        self._keys = (f"copies-{number}" for number in itertools.count())
        self._in_flight = 0
        self._parent = os.getppid()
        self._stop = asyncio.Event()
        self._tasks = asyncio.TaskGroup()

    async def run(self) -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self._stop.set)
        regions = list(self._regions)
        async with self._tasks:
            for stream in streams(regions):
                self._tasks.create_task(self._follow(stream))
            for region in regions:
                self._tasks.create_task(self._arrive(region))
                self._tasks.create_task(self._leave_and_return(f"month-back-{region}", region, region))
            self._tasks.create_task(self._leave_and_return("month-moved", *self._random.sample(regions, 2)))

    async def _continues_after(self, seconds: float) -> bool:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stop.wait(), seconds)
        return not self._stop.is_set() and os.getppid() == self._parent

    async def _follow(self, stream: Stream) -> None:
        """Sends single requests, and now and then a burst whose waiters can outlast the budget."""
        random = self._random
        while await self._continues_after(random.expovariate(stream.per_s)):
            placement = random.choice(stream.placements)
            if placement != GLOBAL and random.random() < 0.12:
                for _ in range(3):
                    self._start(stream.tenant(), placement, "busy")
            else:
                self._start(stream.tenant(), placement, "model", may_expire=random.random() < 0.08)

    async def _arrive(self, region: str) -> None:
        """Brings new tenants at a steady rate, so that every partition has requests that fit."""
        number = 0
        while await self._continues_after(self._random.uniform(1.2, 2.0)):
            self._start(f"month-new-{region}-{number // 4}", region, "model")
            number += 1

    async def _leave_and_return(self, tenant: str, first: str, second: str) -> None:
        """Spends about half of the cap, stays away until the copy is evicted, and then asks for more than the rest."""
        for pause_s, region in [*[(0.3, first)] * 4, (_ABSENCE_S, second), *[(0.6, second)] * 9]:
            if not await self._continues_after(pause_s):
                return
            self._start(tenant, region, "model")

    def _start(self, tenant: str, placement: str, kind: str, may_expire: bool = False) -> None:
        if self._in_flight < _IN_FLIGHT_MAX:
            self._in_flight += 1
            self._tasks.create_task(self._request(tenant, placement, kind, may_expire)).add_done_callback(self._finish)

    def _finish(self, _task: object) -> None:
        self._in_flight -= 1

    async def _request(self, tenant: str, placement: str, kind: str, may_expire: bool) -> None:
        random, key, resource = self._random, next(self._keys), f"{placement}.{kind}"
        is_forwarded = placement == GLOBAL or random.random() < 0.05
        nodes = list(self._caller.places) if is_forwarded else self._regions[placement]
        load = {"input": random.randint(20, 80), "output": random.randint(10, 60)}
        body = {"load": load, "lane": tenant, "wait_ms": _WAIT_MS, "ttl_ms": _SHORT_TTL_MS if may_expire else _TTL_MS}
        record = {"do": "acquire", "resource": resource, "is_forwarded": is_forwarded}
        answer = await self._post(nodes, f"/v1/resources/{resource}/acquire", body, key, **record)

        # Half of the holders of short leases crash, and the others report after the expiry.
        if answer.body.get("state") != "held" or (may_expire and random.random() < 0.5):
            return
        await asyncio.sleep(_SHORT_TTL_MS / 1000 + 0.2 if may_expire else random.uniform(0.02, 0.9))
        report = self._report(load, may_exceed=placement != GLOBAL)
        for _ in range(random.choice((1, 1, 1, 2))):
            await self._post(nodes, f"/v1/leases/{answer.body['id']}/release", report, None, do="release", of=key)

    def _report(self, load: dict[str, int], may_exceed: bool) -> dict[str, Any]:
        """Draws a report. A global resource gets no excess, which the budget's cap on debt could drop."""
        used = {name: self._random.randint(0, units * (2 if may_exceed else 1)) for name, units in load.items()}
        reports: list[dict[str, Any]] = [{}, {"used": used}, {"outcome": "throttled"}]
        return self._random.choices(reports, (1, 8, 1))[0]

    async def _post(self, nodes: list[int], path: str, body: dict[str, Any], key: str | None, **record: Any) -> Answer:
        """Retries a request through the nodes in turn until it is decided."""
        deadline = time.monotonic() + _RETRY_S
        turns = itertools.cycle(self._random.sample(nodes, len(nodes)))
        while True:
            answer = await self._caller.call(next(turns), "POST", path, body, _TIMEOUT_S, key, sent=body, **record)
            if (0 < answer.status < 500 and answer.body.get("state") != "waiting") or time.monotonic() > deadline:
                return answer
            await asyncio.sleep(self._random.uniform(0.1, 0.4))


if __name__ == "__main__":
    asyncio.run(Tenants(Path(sys.argv[1]), int(sys.argv[2])).run())
