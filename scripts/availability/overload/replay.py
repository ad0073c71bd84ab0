"""Starts each call of a plan at its time, whether or not earlier calls have returned.

Neither function returns, because a client may still be releasing leases in the background after its last call.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable

from .protocol import RETRY_PAUSE_S, Call, Plan, Result, report

# Enough for ten times a capacity of 50 calls a second, each of which ends within 2 s after a timeout of 5 s.
_THREADS_MAX = 4096


def _pause_before_repeat(plan: Plan, call: Call, result: Result) -> float | None:
    """Returns None if the call is not repeated."""
    pause_s = 0 if result["outcome"] == "rejected" else RETRY_PAUSE_S
    until = call["repeat_until"]
    return pause_s if until is not None and time.monotonic() + pause_s < plan["zero"] + until else None


def play_in_threads(plan: Plan, make: Callable[[Call], Result], threads: int = _THREADS_MAX) -> None:
    """Each free thread takes the next call, and sleeps until its time.

    If no thread is free, the call starts late. It keeps its planned time, so the delay counts as the worker's lag.
    """
    calls = deque(enumerate(plan["calls"]))

    def run(index: int, call: Call) -> None:
        time.sleep(max(0, plan["zero"] + call["at"] - time.monotonic()))
        while True:
            result = make(call)
            report({**result, "call": index})
            if (pause_s := _pause_before_repeat(plan, call, result)) is None:
                return
            time.sleep(pause_s)

    def work() -> None:
        while True:
            try:
                index, call = calls.popleft()
            except IndexError:
                return
            run(index, call)

    # A thread that waits for the GIL wakes at this interval. At the default, thousands would starve the machine.
    sys.setswitchinterval(0.25)
    # All threads start now, because starting one under load takes longer than the interval between two calls.
    for _ in range(min(threads, len(calls))):
        threading.Thread(target=work, daemon=True).start()
    threading.Event().wait()


async def play_in_tasks(plan: Plan, make: Callable[[Call], Awaitable[Result]]) -> None:
    async def run(index: int, call: Call) -> None:
        while True:
            result = await make(call)
            report({**result, "call": index})
            if (pause_s := _pause_before_repeat(plan, call, result)) is None:
                return
            await asyncio.sleep(pause_s)

    async with asyncio.TaskGroup() as tasks:
        for index, call in enumerate(plan["calls"]):
            if (early_s := plan["zero"] + call["at"] - time.monotonic()) > 0:
                await asyncio.sleep(early_s)
            tasks.create_task(run(index, call))
        await asyncio.Event().wait()
