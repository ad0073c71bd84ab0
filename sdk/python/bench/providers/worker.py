"""The user's process: runs workloads side by side. sdk/typescript/bench/worker.ts has the same protocol.

The argument is a JSON array of cases: {"name", "url", "api_key", "model", "resource" (null: do not wrap), "workload",
"delay_s", "seconds"}. The worker builds its clients, prints "ready", and waits for a line on its input. Each case then
starts after "delay_s" and is cancelled after "seconds". The second line of output is {"lags_s", "cases": {name: Log}},
where "lags_s" has the lateness of a periodic timer.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import sys
import time
from dataclasses import asdict, dataclass, field
from typing import Any

from .jobs import SDKS, Endpoint
from .model import Workload

PAUSE_AFTER_FAILURE_S = 10
GOLDEN_RATIO = 0.6180339887498949
LAG_INTERVAL_S = 0.1


@dataclass
class Log:
    """The events of a case. Each begins with its time in seconds since the start."""

    responses: list[tuple[float, int]] = field(default_factory=list)
    """With the HTTP status."""
    done: list[tuple[float, float]] = field(default_factory=list)
    """With the duration of the job."""
    failed: list[tuple[float, str]] = field(default_factory=list)
    """With the error."""


def prompt(workload: Workload, worker: int, number: int) -> str:
    """Returns the same text in every run. The mock derives the output from it, so both sides get the same jobs."""
    least, most = workload.prompt
    tokens = least + int((worker * 1000 + number) * GOLDEN_RATIO % 1 * (most - least))
    return f"{worker:03} {number:07} " + "abc " * (tokens - 3)


class Case:
    def __init__(self, case: dict[str, Any]) -> None:
        self.log = Log()
        self._case = case
        self._workload = Workload(**case["workload"])
        self._started = 0.0
        endpoint = Endpoint(case["url"], case["api_key"], case["model"], case["resource"], self._on_response)
        self._job = SDKS[self._workload.sdk](endpoint, self._workload)

    async def run(self) -> None:
        await asyncio.sleep(self._case["delay_s"])
        self._started = time.monotonic()
        workers = asyncio.gather(*map(self._work, range(self._workload.workers)))
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(workers, self._case["seconds"])

    def _now(self) -> float:
        return time.monotonic() - self._started

    async def _on_response(self, response: Any) -> None:
        self.log.responses.append((self._now(), response.status_code))

    async def _work(self, worker: int) -> None:
        workload, first = self._workload, 0
        while self._now() < self._case["seconds"]:
            await asyncio.gather(*(self._run_job(prompt(workload, worker, first + n)) for n in range(workload.burst)))
            await asyncio.sleep(workload.rest_s)
            first += workload.burst

    async def _run_job(self, text: str) -> None:
        started = self._now()
        try:
            await self._job(text)
            self.log.done.append((self._now(), self._now() - started))
        except Exception as error:
            self.log.failed.append((self._now(), repr(error)[:200]))
            await asyncio.sleep(PAUSE_AFTER_FAILURE_S)


async def run(cases: dict[str, Case]) -> dict[str, Any]:
    running = asyncio.gather(*(case.run() for case in cases.values()))
    lags = []
    while not running.done():
        started = time.monotonic()
        await asyncio.sleep(LAG_INTERVAL_S)
        lags.append(time.monotonic() - started - LAG_INTERVAL_S)
    running.result()
    return {"lags_s": lags, "cases": {name: asdict(case.log) for name, case in cases.items()}}


def main() -> None:
    cases = {case["name"]: Case(case) for case in json.loads(sys.argv[1])}
    gc.freeze()
    print("ready", flush=True)
    if sys.stdin.readline():
        print(json.dumps(asyncio.run(run(cases))), flush=True)


if __name__ == "__main__":
    main()
