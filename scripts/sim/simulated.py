"""The stage of a run, where all of it takes place on a simulated machine: scripts/sim/machine."""
from __future__ import annotations

import contextlib
import ctypes
from collections.abc import Iterable, Iterator
from pathlib import Path

from disk import Disk
from lan import Lan
from layout import Layout, Node
from stage import Nodes, Stage

# It is part of this process, as of all others.
_machine = ctypes.CDLL(None)
_machine.machine_dropped.restype = ctypes.c_uint64
_machine.machine_disk.argtypes = [ctypes.c_int, ctypes.c_uint64, ctypes.c_int]
_machine.machine_end_at.argtypes = [ctypes.c_int, ctypes.c_uint64]
_SUBNET = "198.19.0.0/27"
# A node that is to end at a step comes to it by then.
_STEP_WITHIN_S = 20.0


class OneRegion(Lan):
    """Nodes that reach each other at once."""

    def cut(self, ways: Iterable[tuple[int, int]]) -> None:
        for source, target in ways:
            _machine.machine_cut(source, target, 1)

    def lose(self, percent: float) -> None:
        _machine.machine_lose(round(percent * 10))

    def heal(self) -> None:
        _heal(self.nodes)

    def dropped(self) -> int:
        """What is cut is cut, whether or not anything was sent."""
        return self._count_cut() + int(_machine.machine_dropped())

    def _count_cut(self) -> int:
        return sum(_machine.machine_is_cut(a, b) for a in range(1, self.nodes + 1) for b in range(1, self.nodes + 1))


def _heal(nodes: int) -> None:
    _machine.machine_lose(0)
    for source in range(1, nodes + 1):
        for target in range(1, nodes + 1):
            _machine.machine_cut(source, target, 0)


def one_region(nodes: int) -> Lan:
    return OneRegion("sim", nodes, _SUBNET)


def regions(count: int, nodes: int) -> Layout:
    return Layout("sim", count, nodes, _SUBNET)


class Simulated(Stage):
    """What a fault may do, where the machine does it."""

    _rtt_ms = 0.0

    def is_paused(self, number: int) -> bool:
        return True

    def end_at(self, number: int, steps: int) -> tuple[str, str]:
        """Has a node end before one of its next calls that change its disk; gives what it did last, and to which file."""
        process = self.nodes.processes[number]
        _machine.machine_end_at(process.pid, steps)
        self.until(f"node {number} has come to its step", lambda: process.poll() is not None, _STEP_WITHIN_S)
        self.down.add(number)
        return self.nodes.disks[number].last_change()

    def cut_within(self, source: int, target: int, bytes_min: int) -> None:
        """Cuts a way in the middle of its next message of so many bytes, and waits for that."""
        _machine.machine_cut_within(source, target, bytes_min)
        self.until(f"node {source} has sent {bytes_min} bytes at once", lambda: _machine.machine_is_cut(source, target), _STEP_WITHIN_S)

    @contextlib.contextmanager
    def disk_fault(self, number: int, name: str, text: str = "") -> Iterator[None]:
        pid = self.nodes.processes[number].pid
        _machine.machine_disk(pid, int(text or 0) * 1000, int(name == "fail"))
        try:
            yield
        finally:
            _machine.machine_disk(pid, 0, 0)

    def prepare_disk(self, number: int) -> None:
        pass

    @staticmethod
    def wall_clock(offset: str) -> dict[str, str]:
        return {"MACHINE_WALL_S": offset.split()[0]}

    # Regions

    def _nodes_apart(self) -> Iterator[tuple[int, int, int, int]]:
        """Every two nodes of different regions, each with its region."""
        places = [(self.nodes.id_of(node), node.region) for node in self.nodes.nodes()]
        return ((a, region_a, b, region_b) for a, region_a in places for b, region_b in places if region_a != region_b)

    def cut_regions(self, regions: list[int]) -> None:
        for source, region, target, other in self._nodes_apart():
            if region in regions or other in regions:
                _machine.machine_cut(source, target, 1)

    def set_rtt(self, rtt_ms: float) -> float:
        before, self._rtt_ms = self._rtt_ms, rtt_ms
        for source, _, target, _ in self._nodes_apart():
            _machine.machine_delay(source, target, int(rtt_ms * 500))
        return before

    def heal(self) -> None:
        _heal(max(self.ids))


class Machines(Nodes):
    """Nodes that the machine knows by their ids. Their disks lose what was not synced when their power is cut."""

    def __init__(self, binary: Path, plan: Lan | Layout, folder: Path, members: list[int] | None, has_disks: bool) -> None:
        super().__init__(binary, plan, folder, members)
        if has_disks:
            self.disks = {number: Disk(folder, number) for number in range(1, plan.nodes + 1)}  # type: ignore[misc]

    def inside(self, node: Node) -> list[str]:
        return []

    def start_node(self, node: Node, **environment: str) -> None:
        number = self.id_of(node)
        environment["MACHINE_NODE"] = str(number)
        if number in self.disks:
            environment["MACHINE_DISK"] = str(self.disks[number].path)
        super().start_node(node, **environment)

