#!/usr/bin/env python3
"""The client of budget_workload.py: budget_client.py FOLDER SEED. It runs until SIGTERM."""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import sys
import time
from pathlib import Path
from random import Random
from typing import Any

import workload
from budget_workload import HISTORY, PRICES
from calls import Answer, Caller
from history import History

_REQUESTS_PER_S = 20.0
_REQUESTS_PER_TENANT = 30
_IN_FLIGHT_MAX = 40
_TTL_MS = 1_500
_TIMEOUT_S = 5.0
_RETRY_S = 25.0


class TenantCaller(Caller):
    """Records a refused connection as a certain failure, since each unknown outcome loosens the checks."""

    async def _exchange(self, node: int, method: str, path: str, body: dict[str, Any], key: str | None) -> Answer:
        try:
            return await super()._exchange(node, method, path, body, key)
        except ConnectionRefusedError:
            return Answer("refused")


class Tenants:
    """Sends the requests of all tenants."""

    def __init__(self, directory: Path, seed: int) -> None:
        self._random = Random(f"tenants {seed}")
        self._caller = TenantCaller(workload.read(directory / "workload.json").places, History(directory / HISTORY))
        self._slots = asyncio.Semaphore(_IN_FLIGHT_MAX)

    async def run(self) -> None:
        stop, parent = asyncio.Event(), os.getppid()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        async with asyncio.TaskGroup() as tasks:
            for number in itertools.count():
                await self._slots.acquire()
                if stop.is_set() or os.getppid() != parent:
                    break
                tasks.create_task(self._request(number)).add_done_callback(lambda _: self._slots.release())
                await asyncio.sleep(self._random.expovariate(_REQUESTS_PER_S))

    async def _request(self, number: int) -> None:
        random, key = self._random, f"tenants-{number}"
        lane = f"t{number // _REQUESTS_PER_TENANT + random.randrange(2)}"
        resource = random.choice([*PRICES, f"quota:{lane}"])
        load = {"input": random.randint(20, 80), "output": random.randint(10, 60)}
        wait_ms = random.choice((0, 1_000, 1_000)) if resource in PRICES else 1_000
        body = {"load": load, "lane": lane, "wait_ms": wait_ms, "ttl_ms": _TTL_MS}
        answer = await self._post(f"/v1/resources/{resource}/acquire", body, key, do="acquire", resource=resource)

        # A few holders crash, and a few report after the expiry.
        if answer.body.get("state") != "held" or random.random() < 0.03:
            return
        await asyncio.sleep(_TTL_MS / 1000 + 0.2 if random.random() < 0.05 else random.uniform(0.02, 0.4))
        report = self._report(load, is_priced=resource in PRICES)
        for _ in range(random.choice((1, 1, 2))):
            await self._post(f"/v1/leases/{answer.body['id']}/release", report, None, do="release", of=key)

    def _report(self, load: dict[str, int], is_priced: bool) -> dict[str, Any]:
        """Draws a report. It exceeds the estimate by at most half, so no debt reaches the cap on debts."""
        used = {name: self._random.randint(0, units * 3 // 2) for name, units in load.items()}
        cached = self._random.randint(0, used["input"])
        billed = used | {"input": used["input"] - cached, "cache_read": cached}
        reports: list[dict[str, Any]] = [{}, {"used": used}, {"used": used, "billed": billed}, {"outcome": "throttled"}]
        return self._random.choices(reports, (1, 4, 4 * is_priced, is_priced))[0]

    async def _post(self, path: str, body: dict[str, Any], key: str | None, **record: Any) -> Answer:
        """Retries a request through any node until it is decided."""
        deadline = time.monotonic() + _RETRY_S
        while True:
            node = self._random.choice(list(self._caller.places))
            answer = await self._caller.call(node, "POST", path, body, _TIMEOUT_S, key, sent=body, **record)
            if (0 < answer.status < 500 and answer.body.get("state") != "waiting") or time.monotonic() > deadline:
                return answer
            await asyncio.sleep(self._random.uniform(0.05, 0.3))


if __name__ == "__main__":
    asyncio.run(Tenants(Path(sys.argv[1]), int(sys.argv[2])).run())
