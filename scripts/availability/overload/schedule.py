"""Turns a case into the calls of its two workers: the one that causes the overload, and the bystanders.

Each call belongs to a stream:

warm-up   the first call of each client, which finds the leader
load      the open-loop arrivals on the resource `main`, which surge
loop      the tasks of a retry loop on the resource `exhausted`
resource  bystanders on the resource `other`
lane      bystanders in another lane of `main`
paused    a tenant whose budget is paused, in both workers and in all their clients
holder    leases with a short TTL, which both workers hold and renew throughout
waiter    waiters of both workers on a paused resource
lock      rivals for one slot, and `rate` for a small quota, whose grants safety.py checks
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from .cases import USUAL_LOAD, WARM_UP_S, Case
from .protocol import Call

# The holders, and the waiters, of each worker.
STANDING = 4
# These start first, and are in place before the load begins.
START_S = -WARM_UP_S - 1

# Below this many calls a second, the bystanders would be most of the load.
CAPACITY_MIN = 12

_LANES = {"lane": "bystander", "paused": "paused"}
_WAIT_S = 5
_WAITER_WAIT_S = 600
_LOCK_HOLD_S = 1.5
# Calls a second. Without a load beside it, `resource` can afford enough calls for a steady median.
_BYSTANDER_RATES = {"resource": 1.0, "lane": 1.0, "lock": 1.0, "rate": 1.0}
# The requests a second of the paused tenant in each worker.
_PAUSED_RATE = 1.0
# The holders of both workers renew every 1.7 s, and two requests count as one call.
RENEWAL_CALLS = 2 * STANDING / 1.7 / 2
_RETRY_LOOP_RATES = _BYSTANDER_RATES | {"resource": 5.0}


def _call(stream: str, resource: str, at: float, instance: int = 0, wait_s: int = 0, hold_s: float | None = 0) -> Call:
    return Call(
        stream=stream,
        instance=instance,
        at=at,
        resource=resource,
        lane=_LANES.get(stream, "default"),
        wait_s=wait_s,
        hold_s=hold_s,
        repeat_until=None,
    )


def _arrivals(name: str, case: Case, rate: float, since: float, until: float) -> list[float]:
    """Returns the times of a Poisson process, given that it has its expected number of arrivals."""
    rng = random.Random(f"arrivals {name} {case.seed} {since}")
    return sorted(rng.uniform(since, until) for _ in range(round(rate * (until - since))))


def _standing() -> Iterator[Call]:
    for n in range(STANDING):
        yield _call("holder", "held", START_S + n / 10, hold_s=None)
        yield _call("waiter", "queue", START_S + n / 10, wait_s=_WAITER_WAIT_S)


def _paused(worker: str, case: Case, instances: int = 1, wait_s: int = 0) -> Iterator[Call]:
    for n, at in enumerate(_arrivals(f"paused {worker}", case, _PAUSED_RATE, -WARM_UP_S, case.end_s)):
        yield _call("paused", case.paused_resource, at, n % instances, wait_s)


def heavy_calls(case: Case, capacity: float, has_event: bool) -> list[Call]:
    # Only calls with the same wait share a proxy.
    wait_s = _WAIT_S if case.call == "acquire" else 0
    calls = [*_standing(), *_paused("heavy", case, case.instances, wait_s)]
    calls += [_call("warm-up", "main", START_S, instance, wait_s) for instance in range(case.instances)]
    if case.event != "retry_loop":
        # The bystanders and the renewals are part of the load. Two rejections of the paused tenant count as one call.
        others = sum(_BYSTANDER_RATES.values()) + RENEWAL_CALLS + _PAUSED_RATE
        peak = case.factor if has_event and case.event == "surge" else USUAL_LOAD
        phases = (USUAL_LOAD, -WARM_UP_S, 0), (peak, 0, case.event_s), (USUAL_LOAD, case.event_s, case.end_s)
        times = [at for share, *span in phases for at in _arrivals("load", case, share * capacity - others, *span)]
        calls += [_call("load", "main", at, n % case.instances, wait_s) for n, at in enumerate(times)]
    elif has_event:
        for n in range(min(case.tasks, case.client_tasks)):
            calls.append({**_call("loop", "exhausted", 0, n % case.instances), "repeat_until": case.event_s})
    return sorted(calls, key=lambda call: call["at"])


def bystander_calls(case: Case) -> list[Call]:
    calls = [*_standing(), *_paused("bystanders", case)]
    for stream, rate in (_RETRY_LOOP_RATES if case.event == "retry_loop" else _BYSTANDER_RATES).items():
        resource = {"resource": "other", "lane": "main"}.get(stream, stream)
        hold_s = _LOCK_HOLD_S if stream == "lock" else 0
        calls += [
            _call(stream, resource, at, hold_s=hold_s) for at in _arrivals(stream, case, rate, -WARM_UP_S, case.end_s)
        ]
    return sorted(calls, key=lambda call: call["at"])
