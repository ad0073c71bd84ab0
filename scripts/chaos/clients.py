#!/usr/bin/env python3
"""One client of a chaos run: a process whose callers live by the clock, not by the answers.

    clients.py FOLDER NUMBER SEED [DEAD...]

reads FOLDER/workload.json, writes FOLDER/history-NUMBER.jsonl, and lives until SIGTERM; then it begins nothing more,
finds out what is still unknown, gives back what it holds, and ends. A caller is born every 1/rate s on average, however
slow the cluster is, and has one of the lives below. DEAD are the numbers of clients that were killed in its place, the
earliest first: it repeats the acquires that they had no answer to.
"""
from __future__ import annotations

import asyncio
import contextlib
import math
import os
import random
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import adaptive_workload
import workload
from calls import Answer, Caller
from history import History, Record, unanswered
from workload import Resource

# What is unknown or refused for the moment is repeated for so long, through one node after another.
_REPEAT_S = 25.0
# How long the server holds a call open, at most; a call that takes this much longer has failed.
_HOLD_MAX_MS = 4_000
_CALL_S = 4.0
# After the last birth, callers have so long to come to their end.
_END_S = 30.0
# Callers alive at once; those beyond are not born, which the run counts.
_ALIVE_MAX = 600
# So many of those who hold a lease notice that its time is over when they go on with it.
_LATE = 0.03
# A fast resource has few callers a second, so that blocks open, and now and then a burst that saturates it. Counts are for all clients.
_CALM_RATE = 6.0
_BURST_CALLERS = 44
_BURST_S = 0.2
_FIRST_BURST_S = 0.9
_BURST_EVERY_S = 7.0
# The time in which the first burst is granted, also if the cluster is slow or other clients start later.
_FIRST_BURST_DRAINS_S = 1.5
_FOR_THE_MOMENT = ("no-quorum", "shutting-down", "storage-full", "too-many-requests")


class Client:
    """The callers of one process."""

    def __init__(self, folder: Path, number: int, seed: int) -> None:
        self._folder = folder
        self.load = workload.read(folder / "workload.json")
        self.number = number
        self.random = random.Random(f"{seed} {number}")
        self.caller = Caller(self.load.places, History(folder / f"history-{number}.jsonl"))
        self.is_ending = asyncio.Event()
        self._born = 0
        self._first_burst_ended = math.inf
        self._alive: set[asyncio.Task[None]] = set()

    async def live(self, dead: list[int]) -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self.is_ending.set)
        watch = asyncio.get_running_loop().create_task(self._watch())
        for call in unanswered(self._folder / f"history-{number}.jsonl" for number in dead):
            self._begin(self.take_over(call))
        phases = asyncio.gather(*(phase(each) for each in self.load.resources if each.is_fast for phase in (self._calm, self._bursts)))
        due = time.monotonic()
        while not self.is_ending.is_set():
            due += self.random.expovariate(self.load.rate)
            await asyncio.sleep(max(0.0, due - time.monotonic()))
            if len(self._alive) < _ALIVE_MAX:
                self._bear()
        await phases
        if self._alive:
            await asyncio.wait(self._alive, timeout=_END_S)
        watch.cancel()

    async def _calm(self, resource: Resource) -> None:
        weights = {self.hold: 5, self.try_once: 3, self.poll: 1, self.hang_up: 2, self.forget: 1, self.restrict: 0.4}
        weights |= {self.resume: 0.2} if resource.is_adaptive else {}
        while await self._continues_after(self.random.expovariate(_CALM_RATE / self.load.clients)):
            self._start_caller(resource, weights)

    async def _bursts(self, resource: Resource) -> None:
        delay_s, callers = _FIRST_BURST_S, _BURST_CALLERS // self.load.clients
        # Pauses and debits spread the burst of an adaptive resource out, so it must exceed a window's quota to fill one.
        callers *= 2 if resource.is_adaptive else 1
        while await self._continues_after(delay_s):
            delay_s = _BURST_EVERY_S
            for _ in range(callers):
                self._start_caller(resource, {self.hold: 4, self.poll: 1})
                await asyncio.sleep(_BURST_S / callers)
            self._first_burst_ended = min(self._first_burst_ended, time.monotonic())

    async def _continues_after(self, seconds: float) -> bool:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self.is_ending.wait(), seconds)
        return not self.is_ending.is_set()

    async def _watch(self) -> None:
        """Follows the workload, and notes by how much this process is late at most: what it says of the time of an
        answer is as late."""
        worst_ms, runner = 0.0, os.getppid()
        path = self._folder / "workload.json"
        read_at = path.stat().st_mtime_ns
        while True:
            if os.getppid() != runner:
                # Whoever began this run is gone, and cannot end its clients any more.
                os._exit(1)
            if path.stat().st_mtime_ns != read_at:
                read_at = path.stat().st_mtime_ns
                self.load = workload.read(path)
                self.caller.find(self.load.places)
            due = time.monotonic() + self.load.watch_every_s
            await asyncio.sleep(self.load.watch_every_s)
            late_ms = (time.monotonic() - due) * 1000
            if late_ms > worst_ms:
                worst_ms = late_ms
                (self._folder / f"lag-{self.number}").write_text(f"{worst_ms:.0f}")

    def _bear(self) -> None:
        committed = [each for each in self.load.resources if not each.is_fast]
        [resource] = self.random.choices(committed, [each.weight for each in committed])
        weights = {self.hold: 5, self.try_once: 3, self.poll: 3, self.hang_up: 1, self.forget: 1, self.change_limits: 0.3}
        # The debits of an hourly limit can be checked only where no resume ends them.
        if resource.is_adaptive and adaptive_workload.HOURLY not in resource.limits:
            weights[self.resume] = 0.3
        self._start_caller(resource, weights)

    def _start_caller(self, resource: Resource, weights: dict[Any, float]) -> None:
        self._born += 1
        [life] = self.random.choices(list(weights), list(weights.values()))
        self._begin(life(resource, f"c{self.number}-{self._born}-{life.__name__}"))

    def _begin(self, life: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(life)
        self._alive.add(task)
        task.add_done_callback(self._alive.discard)

    async def hold(self, resource: Resource, key: str) -> None:
        """Waits for its turn, works, sometimes for longer than was thought, and releases."""
        answer = await self.acquire(resource, key, self.draw(resource.wait_ms))
        await self.work(resource, answer)

    async def try_once(self, resource: Resource, key: str) -> None:
        """Does not wait."""
        await self.work(resource, await self.acquire(resource, key, 0))

    async def poll(self, resource: Resource, key: str) -> None:
        """Takes a place, and asks again and again."""
        answer = await self.acquire(resource, key, self.draw(resource.wait_ms), hold_ms=self.random.choice((0, 300)))
        await self.work(resource, answer)

    async def hang_up(self, resource: Resource, key: str) -> None:
        """Breaks its call off, and comes back with its key."""
        wait_ms = self.draw(resource.wait_ms)
        # What differs is another request: the repetitions are the same.
        asks = self.asks(resource, wait_ms, _HOLD_MAX_MS)
        task = asyncio.ensure_future(self.acquire_once(resource, key, asks))
        await asyncio.wait({task}, timeout=self.random.uniform(0.01, 0.6))
        if not task.done():
            task.cancel()
        await asyncio.sleep(self.random.uniform(0, 2))
        await self.work(resource, await self.until_told(resource, key, asks, wait_ms))

    async def forget(self, resource: Resource, key: str) -> None:
        """Acquires and is never heard of again, whatever it was told: a lease runs out, a place is given up, and what was refused is
        nowhere."""
        await self.acquire_once(resource, key, self.asks(resource, self.draw(resource.wait_ms), _HOLD_MAX_MS))

    async def take_over(self, call: Record) -> None:
        """Repeats the acquire of a caller that was killed: while its place is kept, or after that, but while its key is remembered."""
        left_s = call["at"] / 1e9 + _REPEAT_S - time.monotonic()
        if left_s <= 0:
            return
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self.is_ending.wait(), self.random.uniform(0, left_s))
        resource = next(each for each in self.load.resources if each.name == call["resource"])
        asks = {name: call[name] for name in ("load", "priority", "wait_ms", "hold_ms", "ttl_ms")}
        await self.work(resource, await self.until_told(resource, call["key"], asks, call["wait_ms"]))

    async def change_limits(self, resource: Resource, key: str) -> None:
        """Has fewer admitted for a while, or as many as before."""
        await self.patch(resource, key, self.random.choice((0.5, 1)))

    async def restrict(self, resource: Resource, key: str) -> None:
        """Pauses a fast resource or halves its quota. Both are brief, because no block opens meanwhile."""
        if self.random.random() < 0.5:
            await self.pause_for(resource, self.random.randint(200, 600))
        else:
            await self.patch(resource, f"{key}-down", 0.5)
            await asyncio.sleep(self.random.uniform(0.2, 0.6))
            await self.patch(resource, f"{key}-up", 1)

    async def resume(self, resource: Resource, key: str) -> None:
        """Resets the pace of an adaptive resource, and ends its pause and its debits."""
        await self.caller.call(self.node(resource), "POST", f"/v1/resources/{resource.name}/resume", {}, _CALL_S,
                               do="resume", resource=resource.name)

    async def pause_for(self, resource: Resource, for_ms: int) -> None:
        await self.caller.call(self.node(resource), "POST", f"/v1/resources/{resource.name}/pause", {"for_ms": for_ms}, _CALL_S,
                               do="pause", resource=resource.name, for_ms=for_ms)

    async def patch(self, resource: Resource, key: str, factor: float) -> None:
        limits = {name: {"quota": max(math.ceil(limit["quota"] * factor), resource.load[1])} for name, limit in resource.limits.items()}
        await self.settle(lambda: self.caller.call(
            self.node(resource), "PATCH", f"/v1/resources/{resource.name}", {"limits": limits}, _CALL_S, key,
            do="patch", resource=resource.name, limits=limits))

    async def acquire(self, resource: Resource, key: str, wait_ms: int, hold_ms: int = _HOLD_MAX_MS) -> Answer:
        return await self.until_told(resource, key, self.asks(resource, wait_ms, hold_ms), wait_ms)

    def asks(self, resource: Resource, wait_ms: int, hold_ms: int) -> dict[str, Any]:
        priority = self.random.randint(3, 7) if resource.has_priorities else 5
        load: Any = self.draw(resource.load)
        if resource.is_corrected and self.random.random() < 0.5:
            load = {"input": load // 2, "output": load - load // 2}
        return {"load": load, "priority": priority, "wait_ms": wait_ms, "hold_ms": hold_ms,
                "ttl_ms": self.draw(resource.ttl_ms)}

    async def acquire_once(self, resource: Resource, key: str, asks: dict[str, Any]) -> Answer:
        return await self.caller.call(
            self.node(resource), "POST", f"/v1/resources/{resource.name}/acquire", asks,
            _CALL_S + asks["hold_ms"] / 1000, key, do="acquire", resource=resource.name, **asks)

    async def until_told(self, resource: Resource, key: str, asks: dict[str, Any], wait_ms: int) -> Answer:
        """Repeats the request until it is known what became of it, and asks for the lease while it waits."""
        until = time.monotonic() + wait_ms / 1000 + _REPEAT_S
        answer = await self.acquire_once(resource, key, asks)
        while time.monotonic() < until:
            if answer.body.get("state") == "waiting" and answer.outcome == "ok":
                answer = await self.look(resource, answer)
            elif answer.outcome == "unknown" or answer.code in _FOR_THE_MOMENT:
                await asyncio.sleep(self.random.uniform(0.05, 0.3))
                answer = await self.acquire_once(resource, key, asks)
            else:
                break
        return answer

    async def look(self, resource: Resource, waiting: Answer) -> Answer:
        """Asks for a lease that waits; what was known while there is no better answer."""
        wait_ms = self.random.choice((0, 200, 1_000, 3_000))
        lease = waiting.body["id"]
        answer = await self.caller.call(
            self.node(resource), "GET", f"/v1/leases/{lease}?wait_ms={wait_ms}", {}, _CALL_S + wait_ms / 1000,
            do="look", lease=lease, resource=resource.name, wait_ms=wait_ms)
        if wait_ms == 0 or answer.outcome == "unknown":
            await asyncio.sleep(self.random.uniform(0.1, 0.5))
        return waiting if answer.outcome == "unknown" or answer.code in _FOR_THE_MOMENT else answer

    async def work(self, resource: Resource, answer: Answer) -> None:
        """Holds what it was granted for a time, and gives it back."""
        if answer.outcome != "ok" or answer.body.get("state") != "held":
            return
        lease, load = answer.body["id"], answer.body.get("charged", {})
        await asyncio.sleep(self.draw(resource.hold_ms) / 1000)
        is_late = self.random.random() < _LATE
        if is_late:
            await asyncio.sleep(answer.body["expires_in_ms"] / 1000)
        asked = max(load.values(), default=0)
        # Refunds and feedback can keep every burst of an adaptive resource below its quota, so its first burst has neither.
        is_filling = resource.is_fast and resource.is_adaptive and time.monotonic() < self._first_burst_ended + _FIRST_BURST_DRAINS_S
        is_corrected = resource.is_corrected and not is_filling
        if self.random.random() < (0.5 if is_late else 0.15):
            extend = {"ttl_ms": self.draw(resource.ttl_ms)} | ({"used": self.random.randint(0, asked + 1)} if is_corrected else {})
            await self.caller.call(self.node(resource), "POST", f"/v1/leases/{lease}/extend", extend, _CALL_S,
                                   do="extend", lease=lease, resource=resource.name, **extend)
            await asyncio.sleep(self.draw(resource.hold_ms) / 1000)
        used = {"used": self.random.randint(0, asked)} if is_corrected and asked else {}
        await self.release(resource, lease, used | (self.feedback(resource, asked) if is_corrected else {}))
        if is_corrected and self.random.random() < 0.02:
            await self.pause_for(resource, self.random.randint(20, 300))

    def feedback(self, resource: Resource, asked: int) -> dict[str, Any]:
        """Draws a release's report: usage by dimension, a debt, a provider's 429, or the provider's remaining quota."""
        if resource.is_adaptive:
            return adaptive_workload.report(self.random, resource, asked)
        dimensions = self.random.sample(("input", "output"), self.random.randint(0, 2))
        reports: list[dict[str, Any]] = [
            {},
            {"used": {name: self.random.randint(0, (asked + 1) // 2) for name in dimensions}},
            {"used": asked + self.random.randint(1, 3)},
            {"outcome": "throttled", "retry_after_ms": self.random.randint(20, 200)},
            {"observed": {limit: {"remaining": self.random.randint(0, 10)} for limit in resource.limits}},
        ]
        return self.random.choices(reports, (50, 30, 12, 3, 5))[0]

    async def release(self, resource: Resource, lease: str, used: dict[str, Any]) -> None:
        await self.settle(lambda: self.caller.call(
            self.node(resource), "POST", f"/v1/leases/{lease}/release", used, _CALL_S,
            do="release", lease=lease, resource=resource.name,
            **{"reported" if name == "outcome" else name: value for name, value in used.items()}))
        if self.random.random() < 0.25:
            await self.look_everywhere(resource, lease)

    async def settle(self, call: Callable[[], Awaitable[Answer]]) -> None:
        """Repeats a change until it is known what became of it."""
        until = time.monotonic() + _REPEAT_S
        while time.monotonic() < until:
            answer = await call()
            if answer.outcome != "unknown" and answer.code not in _FOR_THE_MOMENT:
                return
            await asyncio.sleep(self.random.uniform(0.05, 0.3))

    async def look_everywhere(self, resource: Resource, lease: str) -> None:
        """Asks every node at once for a lease: what was acknowledged a moment ago is known to all."""
        await asyncio.gather(*(
            self.caller.call(node, "GET", f"/v1/leases/{lease}", {}, _CALL_S, do="look", lease=lease, resource=resource.name, wait_ms=0)
            for node in self.load.places))

    def node(self, resource: Resource) -> int:
        """Any node; mostly one of the resource's own region."""
        near = self.load.near(resource)
        return self.random.choice(near if self.random.random() < 0.85 else list(self.load.places))

    def draw(self, between: tuple[int, int]) -> int:
        return self.random.randint(*between)


def main() -> int:
    folder = Path(sys.argv[1])
    number, seed, *dead = map(int, sys.argv[2:])

    async def run() -> None:
        await Client(folder, number, seed).live(dead)

    asyncio.run(run())
    return 0


if __name__ == "__main__":
    sys.exit(main())
