"""The stage of a run, where all of it takes place on a simulated machine: scripts/sim/machine."""
from __future__ import annotations

import contextlib
import ctypes
import json
import random
import time
from collections.abc import Callable, Iterator, Sequence
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from disk import Disk
from lan import Lan
from layout import Failed, Layout, Node
from stage import Nodes, Stage
from workload import FRESH

# It is part of this process, as of all others.
_machine = ctypes.CDLL(None)
_machine.machine_dropped.restype = _machine.machine_stopped.restype = ctypes.c_uint64
_machine.machine_disk.argtypes = [ctypes.c_int, ctypes.c_uint64, ctypes.c_int]
_machine.machine_end_at.argtypes = [ctypes.c_int, ctypes.c_uint64]
_machine.machine_room.argtypes = [ctypes.c_int, ctypes.c_uint64]
_SUBNET = "198.19.0.0/27"
# A node that is to end at a step comes to it by then.
_STEP_WITHIN_S = 20.0
# How long a leader takes to give up on a dead node and purge what that lacks: nearly always, and always.
_PURGE_S, _PURGE_MAX_S = 0.3, 5.0
# So many calls change files in every start.
_START_STEPS = 4
# Two clocks may differ by twice as much.
_PPM_MAX = 100


class OneRegion(Lan):
    """Nodes that reach each other at once."""

    def lose(self, percent: float) -> None:
        _machine.machine_lose(round(percent * 10))

    def dropped(self) -> int:
        """What is cut is cut, whether or not anything was sent."""
        return self._count_cut() + int(_machine.machine_dropped())

    def _count_cut(self) -> int:
        return sum(_machine.machine_is_cut(a, b) for a in range(1, self.nodes + 1) for b in range(1, self.nodes + 1))


def one_region(nodes: int) -> Lan:
    return OneRegion("sim", 1, nodes, _SUBNET)


def regions(count: int, nodes: int) -> Layout:
    return Layout("sim", count, nodes, _SUBNET)


class Simulated(Stage):
    """What a fault may do, where the machine does it."""

    # Nobody is late here, and all have one clock. But each node on the way of an answer rounds down.
    margin_ms = 5
    watch_every_s = 0.25

    def __init__(self, nodes: Nodes, folder: Path, dice: random.Random, turn: int) -> None:
        super().__init__(nodes, folder, dice)
        self.covered: list[tuple[str, str]] = []
        self._turn = turn
        self._rtt_ms = 0.0

    def in_turn(self, cases: Sequence[Any]) -> Any:
        """The next case. Each seed goes on where the one before it has ended, so that seeds in a row leave none out."""
        self._turn += 1
        return cases[self._turn % len(cases)]

    def cover(self, one: str, other: str) -> None:
        """A pair of coverage.py has come about."""
        self.covered.append((one, other))

    # Steps

    @property
    def log(self) -> str:
        """Where the log of the first region is, in a data folder."""
        return f"/{self.group}/wal/"

    @contextlib.contextmanager
    def stopping(self, number: int, place: str, text: str = "", nth: int = 1) -> Iterator[None]:
        """After it the node stands still, before its nth call that puts the text at the place: machine/breakpoint.c."""
        _machine.machine_stop_at(number, place.encode(), text.encode(), nth)
        yield
        self.begin_pause(number, self.until(f"node {number} has come to call {nth} with {text!r} at {place}", _machine.machine_stopped, _STEP_WITHIN_S))

    def stop_at(self, number: int, place: str, text: str = "", nth: int = 1) -> int:
        """The same, where the node comes there by itself."""
        with self.stopping(number, place, text, nth):
            return number

    def stop_in_a_restart(self, number: int) -> None:
        self.kill(number)
        with self.stopping(number, "/data/", nth=self.random.randint(1, _START_STEPS)):
            self.start(number)

    def begin_call(self, number: int, method: str, path: str, body: Any = None, key: str | None = None) -> HTTPConnection:
        """Sends a call, and does not wait for its answer."""
        call = HTTPConnection(self.node(number).http, timeout=_STEP_WITHIN_S)
        call.request(method, path, body and json.dumps(body), {"Idempotency-Key": key} if key else {})
        return call

    # Checkpoints

    def region_of(self, number: int) -> str:
        return self.nodes.region_name(self.node(number).region)

    def view(self, number: int, group: str) -> dict[str, Any]:
        return self.nodes.get(self.node(number), "/v1/cluster")[1]["groups"][group]

    def begin_checkpoint(self, number: int) -> HTTPConnection:
        """A node makes one for a copy, if there are news."""
        self.begin_call(number, "POST", f"/v1/resources/{FRESH.name}/acquire", {}).getresponse().read()
        return self.begin_call(number, "GET", f"/v1/cluster/groups/{self.region_of(number)}/copy")

    def checkpoint(self, number: int) -> None:
        def is_made() -> bool:
            with contextlib.closing(self.begin_checkpoint(number)) as call:
                answer = call.getresponse()
                return bool(answer.read()) and answer.status == 200

        self.until(f"node {number} has made a checkpoint", is_made, _STEP_WITHIN_S)

    def send_snapshot(self, sender: int, receiver: int, wait: Callable[[], object]) -> None:
        """Has a node need a snapshot of another. `wait` returns when that has come far enough, and fails if none comes."""
        self._leave_behind(receiver, sender, _PURGE_S)
        try:
            wait()
        except Failed:
            # A leader purges nothing that it is still trying to send, so the node may have caught up without. If it has not, that is a finding.
            applied = self.view(sender, self.group)["applied_index"]
            time.sleep(_PURGE_S)
            if self.view(receiver, self.group)["applied_index"] < applied:
                raise
            self._leave_behind(receiver, sender, _PURGE_MAX_S)
            wait()

    def _leave_behind(self, number: int, leader: int, purge_s: float) -> None:
        """After it a node lacks entries that its leader has had so long to purge, and has just become reachable."""
        self.hand_over(leader)
        # What is sent over a cut arrives later. What is sent to a dead node does not.
        self.kill(number)
        for _ in range(2):
            self.checkpoint(leader)
        time.sleep(purge_s)
        self.cut_between([number], self.others(number))
        self.start(number)
        time.sleep(0.1)
        self.heal()

    # What a kernel does elsewhere

    def cut(self, *ways: tuple[int, int]) -> None:
        for source, target in ways:
            _machine.machine_cut(source, target, 1)

    def set_link(self, source: int, target: int, delay_ms: float, loss_percent: float) -> None:
        is_cut = loss_percent >= 100
        _machine.machine_delay(source, target, round(delay_ms * 1000))
        _machine.machine_lose_on(source, target, 0 if is_cut else round(loss_percent * 10))
        _machine.machine_cut(source, target, is_cut)

    def cut_clients(self, number: int, is_cut: bool) -> None:
        _machine.machine_cut(0, number, is_cut)
        _machine.machine_cut(number, 0, is_cut)

    def end_clients(self) -> None:
        """Then no node may keep a connection of a caller."""
        super().end_clients()
        for number in self.ids:
            pid = self.nodes.processes[number].pid
            self.until(f"node {number} has closed what callers have left", lambda pid=pid: not _machine.machine_callers(pid), _STEP_WITHIN_S)

    def leave_room(self, number: int, bytes_max: int) -> None:
        """The files of a node may grow by so much, until it is started again."""
        _machine.machine_room(self.nodes.processes[number].pid, bytes_max)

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
        _machine.machine_hang_disk(pid, int(name == "stalled"))
        try:
            yield
        finally:
            _machine.machine_disk(pid, 0, 0)
            _machine.machine_hang_disk(pid, 0)

    def prepare_disk(self, number: int) -> None:
        pass

    def free_wall_clock(self, number: int) -> None:
        pass

    def set_wall_clock(self, number: int, ahead_s: int, rate: int) -> None:
        _machine.machine_wall(self.nodes.processes[number].pid, ahead_s, rate)

    # Regions

    def _nodes_apart(self) -> Iterator[tuple[int, int, int, int]]:
        """Every two nodes of different regions, each with its region."""
        places = [(self.nodes.id_of(node), node.region) for node in self.nodes.nodes()]
        return ((a, region_a, b, region_b) for a, region_a in places for b, region_b in places if region_a != region_b)

    def cut_regions(self, regions: list[int]) -> None:
        for source, region, target, other in self._nodes_apart():
            if region in regions or other in regions:
                _machine.machine_cut(source, target, 1)

    def cut_link(self, one: int, other: int) -> None:
        self.cut(*((source, target) for source, here, target, there in self._nodes_apart() if {here, there} == {one, other}))

    def set_rtt(self, rtt_ms: float) -> float:
        before, self._rtt_ms = self._rtt_ms, rtt_ms
        for source, _, target, _ in self._nodes_apart():
            _machine.machine_delay(source, target, int(rtt_ms * 500))
        return before

    def heal(self) -> None:
        _machine.machine_lose(0)
        for source in self.nodes.processes:
            for target in self.nodes.processes:
                _machine.machine_cut(source, target, 0)


class Machines(Nodes):
    """Nodes that the machine knows by their ids. Their disks lose what was not synced when their power is cut."""

    def __init__(self, binary: Path, plan: Layout, folder: Path, members: list[int] | None, has_disks: bool) -> None:
        super().__init__(binary, plan, folder, members)
        if has_disks:
            self.disks = {number: Disk(folder, number) for number in range(1, plan.nodes + 1)}  # type: ignore[misc]

    def inside(self, node: Node) -> list[str]:
        return []

    def start_node(self, node: Node, **environment: str) -> None:
        number = self.id_of(node)
        environment["MACHINE_NODE"] = str(number)
        environment["MACHINE_PPM"] = str(random.randint(-_PPM_MAX, _PPM_MAX))
        if number in self.disks:
            environment["MACHINE_DISK"] = str(self.disks[number].path)
        super().start_node(node, **environment)
