"""The input and output of a worker process, as lines of JSON.

A worker prints one line when it has started, and reads a `Plan`. It prints a `Result` for each call that ends. The
next line of input releases the leases that have no `hold_s`, and the end of the input ends the worker.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from collections.abc import Callable
from typing import Literal, TypedDict

Outcome = Literal["granted", "degraded", "lost", "rejected", "failed"]
# A task of a retry loop retries a rejection at once, and anything else after this pause.
RETRY_PAUSE_S = 0.5


class Call(TypedDict):
    """Times are seconds after `Plan.zero`."""

    stream: str
    # The index of the client object or proxy that makes the call.
    instance: int
    at: float
    resource: str
    lane: str
    # With 0, the call is a `try_acquire`.
    wait_s: int
    hold_s: float | None
    # A task of a retry loop repeats its call until this time.
    repeat_until: float | None


class Plan(TypedDict):
    # A reading of CLOCK_MONOTONIC, which all processes share.
    zero: float
    urls: list[str]
    outage: str
    instances: int
    # The address of the proxy for each "INSTANCE/WAIT_S".
    proxies: dict[str, str]
    # Ordered by time.
    calls: list[Call]


class Result(TypedDict, total=False):
    # The call's index in the plan.
    call: int
    outcome: Outcome
    sent: float
    received: float
    # For a grant: the earlier of its release and its expiry, and its fencing token if that is known.
    ended: float
    token: int
    error: str
    # False if a degraded lease and a granted one may have been swapped. Only their numbers are exact then.
    is_certain: bool


def read_plan(greeting: str, on_finish: Callable[[], object]) -> Plan:
    """Returns the plan, and handles the remaining input in a thread."""

    def read_rest() -> None:
        for _ in sys.stdin:
            on_finish()
        os._exit(0)

    print(greeting, flush=True)
    plan: Plan = json.loads(sys.stdin.readline())
    threading.Thread(target=read_rest, daemon=True).start()
    return plan


def report(result: Result) -> None:
    # One write, so that the lines of several threads do not mix.
    os.write(1, json.dumps(result).encode() + b"\n")
