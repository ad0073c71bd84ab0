"""Partitions a node that holds a block, restricts the resource elsewhere, and sometimes kills it.

The holder is called throughout. All requests are recorded, so the checker judges the responses.
"""

import asyncio
import contextlib
import time
from typing import Any

from calls import Answer, Caller
from stage import Stage
from workload import Resource

_BLOCK_WITHIN_S = 15.0
_CHANGE_WITHIN_S = 5.0
# A partitioned node responds from its block at once, or not at all.
_ACQUIRE_S = 0.3
_ACQUIRE_EVERY_S = 0.15
_PAUSE_MS = 2_500
# How long the holder is still called after the change has been acknowledged.
_AFTER_CHANGE_S = 0.4


def strike(stage: Stage) -> dict[str, object]:
    resource = stage.random.choice([each for each in stage.load.resources if each.is_fast])
    holder = stage.leader_or_any()
    change = stage.deal("fast changes", ["pause", "patch"])
    is_killed = stage.deal("fast endings", [True, False])
    try:
        asyncio.run(_partition(stage, resource, holder, change, is_killed))
    finally:
        stage.heal()
    if is_killed:
        stage.start(holder)
    stage.wait_ready()
    stage.patch(resource, _quotas(resource, divisor=1))
    return {"node": holder, "resource": resource.name, "case": change + ", killed" * is_killed}


async def _partition(stage: Stage, resource: Resource, holder: int, change: str, is_killed: bool) -> None:
    async def acquire() -> Answer:
        asks = {"load": 1, "wait_ms": 0, "ttl_ms": resource.ttl_ms[0]}
        return await _call(caller, holder, resource, "acquire", asks, _ACQUIRE_S)

    async def keep_acquiring() -> None:
        while True:
            await acquire()
            await asyncio.sleep(_ACQUIRE_EVERY_S)

    with contextlib.closing(Caller(stage.load.places, stage.history)) as caller:
        deadline = time.monotonic() + _BLOCK_WITHIN_S
        while not (await acquire()).body.get("fast"):
            stage.confirm(time.monotonic() < deadline, f"node {holder} grants from a block")
            await asyncio.sleep(2 * _ACQUIRE_EVERY_S)
        stage.cut_between([holder], stage.others(holder))
        stage.confirm_drops()
        acquiring = asyncio.create_task(keep_acquiring())

        body = {"for_ms": _PAUSE_MS} if change == "pause" else {"limits": _quotas(resource, divisor=2)}
        other, deadline = stage.random.choice(stage.others(holder)), time.monotonic() + _CHANGE_WITHIN_S
        while (await _call(caller, other, resource, change, body, _CHANGE_WITHIN_S)).outcome != "ok":
            stage.confirm(time.monotonic() < deadline, f"node {other} accepts a {change}")
            await asyncio.sleep(_ACQUIRE_EVERY_S)
        await asyncio.sleep(_AFTER_CHANGE_S)
        acquiring.cancel()
        if is_killed:
            stage.kill(holder)


async def _call(
    caller: Caller, node: int, resource: Resource, do: str, body: dict[str, Any], within_s: float
) -> Answer:
    method, suffix = ("PATCH", "") if do == "patch" else ("POST", f"/{do}")
    path, key = f"/v1/resources/{resource.name}{suffix}", f"holder-{time.monotonic_ns()}"
    return await caller.call(node, method, path, body, within_s, key, do=do, resource=resource.name, **body)


def _quotas(resource: Resource, divisor: int) -> dict[str, dict[str, Any]]:
    return {name: {"quota": limit["quota"] // divisor} for name, limit in resource.limits.items()}
