#!/usr/bin/env python3
"""What is promised beside speed and memory, measured: promises.py --binary target/release/ratequeue [--decisions FILE]

How long nothing is granted when a leader dies or hands over, whether a new limit counts at once, what a node costs that nobody calls, and from
--decisions, which has the output of `cargo bench -p ratequeue-limiter -- --ratios`, what a decision costs.
"""
from __future__ import annotations

import argparse
import os
import re
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, Callable, Iterator

import clusters
import servers
from call import Caller
from launcher import serve
from targets import Target, print_targets

_CLUSTERS = 3
_HANDOVERS = 3
_CHANGES = 200
_CALL_S = 10.0
# What came before is over, and what follows has begun.
_PAUSE_S = 0.5
_AFTER_S = 2.0
_IDLE_S = 5.0
# The targets.
_DEATH_S_MAX = 0.6
_HANDOVER_S_MAX = 0.05
_IDLE_SHARE_MAX = 0.01
_IDLE_MB_MAX = 100
_DECISION_NS_MAX = 1_000
_DECISION_RATIO_MAX = 2.0
_SLOTS = {"slots": {"kind": "concurrency", "quota": 1_000_000}}


def at_most(what: str, most: float, found: float, digits: int) -> Target:
    return Target(what, f"<= {most:g}", f"{found:.{digits}f}", found <= most)


class Grants:
    """Acquires one after the other through a node, and when each was granted."""

    def __init__(self, place: str) -> None:
        self._at: list[float] = []
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._acquire, args=(place,))
        self._thread.start()

    def _acquire(self, place: str) -> None:
        caller = Caller(place, _CALL_S)
        while not self._ends.is_set():
            if caller.said("POST", "/v1/resources/gap/acquire", {"ttl_ms": 1_000}).get("state") == "held":
                self._at.append(time.monotonic())

    def longest_gap_s(self) -> float:
        self._ends.set()
        self._thread.join()
        return max(after - before for before, after in zip(self._at, self._at[1:]))


def gap_s(place: str, event: Callable[[], None]) -> float:
    """The longest time in which nothing was granted, around something that happens."""
    grants = Grants(place)
    time.sleep(_PAUSE_S)
    event()
    time.sleep(_AFTER_S)
    return grants.longest_gap_s()


class Nodes:
    """Three nodes of one region, and who of them leads it."""

    def __init__(self, binary: Path, cluster: clusters.BenchCluster) -> None:
        self._binary, self._file, self.places = binary, cluster.file, cluster.places
        self._pids = servers.children(cluster.pid)

    def leader(self) -> int:
        return int(Caller(self.places[0], _CALL_S).said("GET", "/v1/cluster")["groups"]["here"]["leader"])

    def hand_over(self) -> None:
        command = [self._binary, "cluster", "transfer-leader", "--group", "here", "--cluster", self._file]
        subprocess.run(command, check=True, capture_output=True)

    def kill(self, number: int) -> None:
        named = [pid for pid in self._pids if f"\0--id\0{number}\0" in Path(f"/proc/{pid}/cmdline").read_text()]
        os.kill(named[0], signal.SIGKILL)

    def follower(self) -> str:
        return self.places[next(number for number in (1, 2, 3) if number != self.leader()) - 1]


def gaps(binary: Path) -> Iterator[Target]:
    deaths, handovers = [], []
    for number in range(_CLUSTERS):
        with clusters.cluster(binary) as cluster:
            nodes = Nodes(binary, cluster)
            Caller(nodes.places[0], _CALL_S).call("PUT", "/v1/resources/gap", {"limits": _SLOTS})
            if number == 0:
                yield limit_changes(nodes)
            handovers += [gap_s(nodes.follower(), nodes.hand_over) for _ in range(_HANDOVERS)]
            leader = nodes.leader()
            deaths.append(gap_s(nodes.follower(), lambda leader=leader: nodes.kill(leader)))
    yield at_most("a leader dies: nothing is granted for so long, in s", _DEATH_S_MAX, statistics.median(deaths), 2)
    yield at_most("a leader hands over: the same", _HANDOVER_S_MAX, statistics.median(handovers), 3)


def limit_changes(nodes: Nodes) -> Target:
    """A limit goes up and down by one, and each time another node decides the next acquire."""
    path, wrong = "/v1/resources/changed", 0
    changer, caller = (Caller(place, _CALL_S) for place in nodes.places[:2])

    def quota(number: int) -> dict[str, Any]:
        return {"limits": {"slots": {"kind": "concurrency", "quota": number}}}

    changer.call("PUT", path, quota(1))
    caller.call("POST", f"{path}/acquire", {"ttl_ms": 600_000})
    for number in range(_CHANGES):
        has_room = number % 2 == 0
        changer.call("PATCH", path, quota(2 if has_room else 1))
        status, lease = caller.call("POST", f"{path}/acquire", {})
        wrong += status != (200 if has_room else 429)
        if status == 200:
            caller.call("POST", f"/v1/leases/{lease['id']}/release", {})
    return Target(f"decisions under the old limit, after {_CHANGES} changes", "0", str(wrong), wrong == 0)


def idle(binary: Path, folder: Path) -> Iterator[Target]:
    with serve(binary, folder / "idle", env={"RATEQUEUE_LOG": "warn"}) as node:
        time.sleep(_AFTER_S)
        before = servers.cpu_s(node.pid)
        time.sleep(_IDLE_S)
        share = (servers.cpu_s(node.pid) - before) / _IDLE_S
        yield at_most("a node that nobody calls: part of a processor", _IDLE_SHARE_MAX, share, 3)
        megabytes = servers.memory_bytes(node.pid) / 1e6
        yield Target("the same: memory in MB", f"< {_IDLE_MB_MAX}", f"{megabytes:.0f}", megabytes < _IDLE_MB_MAX)


def decisions(printed: str) -> Iterator[Target]:
    """What the benchmark of the core has printed."""
    found = re.findall(r"^(.+), median: (\d+) ns and \d+ ns a decision, ratio ([\d.]+)$", printed, re.MULTILINE)
    if found:
        yield at_most("a decision in memory, in ns", _DECISION_NS_MAX, float(found[0][1]), 0)
    for what, _, ratio in found:
        yield at_most(f"the same with {what.replace(' and ', ', and with ')}: how many times as long", _DECISION_RATIO_MAX, float(ratio), 2)


def measure(binary: Path, folder: Path, printed: str) -> list[Target]:
    return [*decisions(printed), *gaps(binary), *idle(binary, folder)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--decisions", type=Path, metavar="FILE")
    wish = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        print_targets(measure(wish.binary.resolve(), Path(folder), wish.decisions.read_text() if wish.decisions else ""))


if __name__ == "__main__":
    main()
