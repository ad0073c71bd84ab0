"""The user's process: runs workloads side by side. sdk/typescript/bench/worker.ts has the same protocol.

The argument is a JSON array of cases: {"name", "url", "api_key", "model", "resource" (null: do not wrap), "workload",
"background", "delay_s", "seconds"}. The worker builds its clients, prints "ready", and waits for a line on its input.
Each case then starts after "delay_s" and is cancelled after "seconds". The second line of output is
{"lags_s", "cases": {name: Log}}, where "lags_s" has the lateness of a periodic timer.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import random
import sys
import time
from dataclasses import asdict, dataclass, field
from typing import Any

import ratequeue

from .jobs import SDKS, Endpoint, Job, job_id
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
    spans: dict[str, list[float]] = field(default_factory=dict)
    """The start and end of each job by its id, without the background. An unfinished job ends with the run."""
    epoch: float = 0
    """The Unix time of the start."""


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
        self._workers: list[tuple[Workload, Job]] = []
        for workload in filter(None, [self._workload, case["background"] and Workload(**case["background"])]):
            self._workers += [(workload, SDKS[workload.sdk](endpoint, workload))] * workload.workers

    async def run(self) -> None:
        await asyncio.sleep(self._case["delay_s"])
        self._started, self.log.epoch = time.monotonic(), time.time()
        workers = asyncio.gather(*map(self._work, range(len(self._workers))))
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(workers, self._case["seconds"])

    def _now(self) -> float:
        return time.monotonic() - self._started

    async def _on_response(self, response: Any) -> None:
        self.log.responses.append((self._now(), response.status_code))

    async def _work(self, worker: int) -> None:
        workload, _ = self._workers[worker]
        chance, rounds = random.Random(worker), 0
        await asyncio.sleep(workload.start_s)
        while self._now() < self._case["seconds"] and rounds != workload.rounds:
            await asyncio.gather(*(self._run_job(worker, rounds * workload.burst + n) for n in range(workload.burst)))
            await asyncio.sleep(workload.rest_s * (chance.expovariate(1) if workload.is_irregular else 1))
            rounds += 1

    async def _run_job(self, worker: int, number: int) -> None:
        workload, job = self._workers[worker]
        text, started = prompt(workload, worker, number), self._now()
        span = [started, self._case["seconds"]]
        if workload is self._workload:
            self.log.spans[job_id(text)] = span
        try:
            with ratequeue.options(**workload.options):
                await job(text)
            span[1] = self._now()
            self.log.done.append((self._now(), self._now() - started))
        except Exception as error:
            span[1] = self._now()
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
