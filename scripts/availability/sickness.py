"""The lasting faults. Each is a coroutine that undoes its fault when it is cancelled."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterable

from stage import Stage

from . import leaders
from .cases import Case

Link = tuple[int, int]

# A starved process runs for this long between two stalls.
_SLICE_S = 0.01
# The mean time for which each competing process delays a node in the simulation.
_BUSY_SLICE_S = 0.004
_BUSY_LOOP = "import time\nend = time.monotonic() + {}\nwhile time.monotonic() < end: pass"


def set_links(stage: Stage, case: Case, which: Iterable[Link], extra_ms: float = 0, loss_percent: float = 0) -> None:
    """Sets directed links to their normal delay plus `extra_ms`."""
    nodes = stage.by_id
    for source, target in which:
        normal_ms = 0 if nodes[source].region == nodes[target].region else case.round_trip_ms / 2
        stage.set_link(source, target, normal_ms + extra_ms, loss_percent)


class Sickness:
    """The fault of a case, on a node that has the case's role.

    Leaders are taken where they were elected, because a leader that an operator chose stays even if it is sick.
    """

    def __init__(self, stage: Stage, case: Case, is_real: bool) -> None:
        self._stage, self._case, self._is_real = stage, case, is_real
        self._rng = random.Random(f"sickness {case.seed}")
        self._disks = contextlib.ExitStack()
        current = leaders.latest(stage)
        self._global_leader = current["global"]
        regions = [
            name
            for name, nodes in stage.regions.items()
            if case.links != "global_leader" or self._global_leader not in nodes
        ]
        self.group = "global" if case.group == "global" else self._rng.choice(regions)
        self._leader = current[self.group]
        self._members = stage.regions.get(self.group, stage.ids)
        followers = [node for node in self._members if node not in current.values()]
        self.node = self._leader if case.role == "leader" else self._rng.choice(followers)
        # The sick node's region comes first.
        self.regions = sorted(stage.regions, key=lambda name: self.node not in stage.regions[name])
        self.neighbors = [node for node in stage.regions[self.regions[0]] if node != self.node]
        self._rng.shuffle(self.neighbors)
        self.links = self._choose_links() if case.links else []

    def _choose_links(self) -> list[Link]:
        """Returns the links of the case, in the direction away from the sick node."""
        stage, node = self._stage, self.node
        distant = [other for name in self.regions[1:] for other in stage.regions[name]]
        peer = self._rng.choice([other for other in self._members if other != node])
        sources, targets = {
            "all": ([node], stage.others(node)),
            "one": ([node], [peer if node == self._leader else self._leader]),
            "other_regions": ([node], distant),
            "global_leader": ([node], [self._global_leader]),
            "two_nodes": ([node, self.neighbors[0]], distant),
            "region_pair": ([node, *self.neighbors], stage.regions[self.regions[-1]]),
        }[self._case.links]
        return list(itertools.product(sources, targets))

    async def run(self) -> None:
        match self._case.fault:
            case "":
                pass
            case "slow_disk" | "hung_disk":
                await self._impair_disks([self.node])
            case "slow_disks":
                await self._impair_disks(self._stage.ids)
            case "starved":
                # Stalls of one length could coincide with the times in which the workers hold their leases.
                stalls_s = (self._case.amount / 1000 * self._rng.uniform(0.5, 1.5) for _ in itertools.count())
                await self._starve(self.node, stalls_s)
            case "busy_cpus":
                await (self._occupy_cpus() if self._is_real else self._preempt_all())
            case "no_clients":
                await self._cut_clients()
            case _:
                await self._impair_links()

    def restarted(self, node: int) -> None:
        """Applies the fault to the new process of a node."""
        if self._case.fault == "slow_disks":
            self._impair_disk(node)

    def _impair_disk(self, node: int) -> None:
        name = "stalled" if self._case.fault == "hung_disk" else "slow"
        self._disks.enter_context(self._stage.disk_fault(node, name, str(self._case.amount)))

    async def _impair_disks(self, nodes: list[int]) -> None:
        with self._disks:
            for node in nodes:
                self._impair_disk(node)
            await asyncio.Future()

    async def _starve(self, node: int, stalls_s: Iterable[float]) -> None:
        process = self._stage.nodes.processes[node]
        for stall_s in stalls_s:
            process.send_signal(signal.SIGSTOP)
            try:
                await asyncio.sleep(stall_s)
            finally:
                process.send_signal(signal.SIGCONT)
            await asyncio.sleep(_SLICE_S)

    async def _preempt_all(self) -> None:
        """Stalls every node at random, because computing takes no time in the simulation."""
        stalls_s = (self._rng.expovariate(1 / (_BUSY_SLICE_S * self._case.amount)) for _ in itertools.count())
        async with asyncio.TaskGroup() as tasks:
            for node in self._stage.ids:
                tasks.create_task(self._starve(node, stalls_s))

    async def _occupy_cpus(self) -> None:
        command = [sys.executable, "-S", "-c", _BUSY_LOOP.format(self._case.end_s)]
        with contextlib.ExitStack() as stack:
            for _ in range(self._case.amount * len(os.sched_getaffinity(0))):
                stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
            await asyncio.Future()

    async def _cut_clients(self) -> None:
        self._stage.cut_clients(self.node, True)
        try:
            await asyncio.Future()
        finally:
            self._stage.cut_clients(self.node, False)

    async def _impair_links(self) -> None:
        stage, case = self._stage, self._case
        inbound = [(target, source) for source, target in self.links]
        links = {"no_send": self.links, "no_receive": inbound}.get(case.fault, self.links + inbound)
        extra_ms, loss_percent = {"delay": (case.amount / 2, 0), "loss": (0, case.amount)}.get(case.fault, (0, 100))
        try:
            while True:
                set_links(stage, case, links, extra_ms, loss_percent)
                if case.fault != "flapping":
                    await asyncio.Future()
                await asyncio.sleep(case.amount / 1000)
                set_links(stage, case, links)
                await asyncio.sleep(case.amount / 1000 * self._rng.uniform(0.5, 1))
        finally:
            set_links(stage, case, links)
