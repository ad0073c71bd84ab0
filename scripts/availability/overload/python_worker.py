"""Plays a plan with the blocking or the asyncio client. Its argument names which."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import ratequeue
import ratequeue.aio

from .protocol import Call, Plan, Result, read_plan
from .replay import play_in_tasks, play_in_threads


class Attempt:
    """The result of one call, as it develops."""

    def __init__(self, plan: Plan) -> None:
        self._zero = plan["zero"]
        self.result = Result(outcome="rejected", sent=self._now())

    def _now(self) -> float:
        return time.monotonic() - self._zero

    @contextlib.contextmanager
    def recording_errors(self) -> Iterator[None]:
        try:
            yield
        except ratequeue.RateQueueError as error:
            self.result.update({"outcome": "failed", "error": type(error).__name__})
        self.result.setdefault("received", self._now())

    @contextlib.contextmanager
    def holding(self, lease: Any) -> Iterator[None]:
        self.result.update({"outcome": "degraded" if lease.degraded else "granted", "received": self._now()})
        with contextlib.suppress(ratequeue.LeaseLost):
            self.result["token"] = lease.fencing_token
        yield
        self.result["ended"] = self._now()
        if lease.lost.is_set() and not lease.degraded:
            self.result.update({"outcome": "lost", "ended": self.result["received"]})


def _clients(kind: Any, plan: Plan) -> list[Any]:
    return [kind(plan["urls"], api_key="unused", on_unavailable=plan["outage"]) for _ in range(plan["instances"])]


def _acquire(clients: list[Any], call: Call) -> Any:
    client = clients[call["instance"]]
    if call["wait_s"]:
        return client.acquire(call["resource"], lane=call["lane"], timeout=call["wait_s"])
    return client.try_acquire(call["resource"], lane=call["lane"])


def _run_blocking() -> None:
    finished = threading.Event()
    plan = read_plan("ready", finished.set)
    clients = _clients(ratequeue.Client, plan)

    def make(call: Call) -> Result:
        attempt = Attempt(plan)
        with attempt.recording_errors(), _acquire(clients, call) as lease:
            if lease:
                with attempt.holding(lease):
                    finished.wait() if call["hold_s"] is None else time.sleep(call["hold_s"])
        return attempt.result

    play_in_threads(plan, make)


async def _run_asyncio() -> None:
    finished, loop = asyncio.Event(), asyncio.get_running_loop()
    plan = read_plan("ready", lambda: loop.call_soon_threadsafe(finished.set))
    clients = _clients(ratequeue.aio.AsyncClient, plan)

    async def make(call: Call) -> Result:
        attempt = Attempt(plan)
        with attempt.recording_errors():
            async with _acquire(clients, call) as lease:
                if lease:
                    with attempt.holding(lease):
                        await (finished.wait() if call["hold_s"] is None else asyncio.sleep(call["hold_s"]))
        return attempt.result

    await play_in_tasks(plan, make)


if __name__ == "__main__":
    _run_blocking() if sys.argv[1] == "blocking" else asyncio.run(_run_asyncio())
