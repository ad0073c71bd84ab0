#!/usr/bin/env python3
"""Measures RateQueue beside what users have today, all on this machine and by turns: peers.py --binary target/release/ratequeue

    null            a server whose answers cost nothing: ratequeue bench null
    one node        an acquire at a node that is alone
    three nodes     an acquire at the leader of three nodes, durable on two of them
    release         the same, and the release of the lease: two calls
    waiting         the same where there is room for a quarter of the callers: each acquire waits for its turn
    batch           64 acquires in one call
    redis           a rate limit as a script, one node, every call synced to its disk (appendfsync always)
    redis, memory   the same, nothing on disk
    etcd            a put in three nodes

The callers are those of ratequeue bench load, and take their share of the cores. Each system runs alone, in new processes for each
round. Shown are medians over the rounds, and of a ratio the median of the ratios of the rounds. A round in which
the machine was taken away for more than 2 % of its time is measured again. Redis and etcd are left out where they are not installed.
"""
from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Callable, ContextManager, Iterator

import memory
import promises
import servers
from figures import percentile
from promises import Target
from servers import cpu_s, free_ports, running, scratch

_STEAL_MAX = 0.02
_TRIES = 3
_READY_S = 60
_SYNCS = 200
_BATCH_ITEMS = 64
# What RateQueue is to reach.
_OF_NULL_MIN = 0.35
_BATCH_OF_NULL_MIN = 8
_OF_ETCD_MIN = 6
_TRIPS_MAX = 4
_FAST_SYNC_US = 200
_P50_MS_MAX = 1
_RESOURCE_BYTES_MAX = 300
_LEASE_BYTES_MAX = 500
_START_S_MAX = 10


@dataclass(frozen=True)
class Server:
    """A server that runs."""

    pids: list[int]
    # The flags that lead callers to it.
    leader: Callable[[], list[object]]

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids))


@dataclass
class System:
    """What is measured, and what was seen of it: for each number of connections the reports of all rounds."""

    name: str
    call: str
    start: Callable[[Path], ContextManager[Server]]
    # What has to be installed.
    programs: tuple[str, ...] = ()
    reports: dict[int, list[dict]] = field(default_factory=dict)

    def rounds(self, connections: int, figure: str) -> list[float]:
        return [report[figure] for report in self.reports[connections]]

    def median(self, connections: int, figure: str) -> float:
        return statistics.median(self.rounds(connections, figure))


def wait_for(port: int) -> None:
    until = time.monotonic() + _READY_S
    while time.monotonic() < until:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
            return
        time.sleep(0.1)
    sys.exit(f"nothing answers at port {port}")


@contextlib.contextmanager
def null(binary: Path) -> Iterator[Server]:
    with scratch() as folder, running([binary, "bench", "null"], folder, "http://") as (pid, said):
        yield Server([pid], lambda: ["--url", re.findall(r"http://[\d.:]+\d", said)[0]])


@contextlib.contextmanager
def ours(binary: Path, nodes: int = 3) -> Iterator[Server]:
    with servers.cluster(binary, nodes) as cluster:
        yield Server([cluster.pid], cluster.leader)


@contextlib.contextmanager
def redis(*flags: str) -> Iterator[Server]:
    [port] = free_ports(1)
    command = ["redis-server", "--port", port, "--bind", "127.0.0.1", "--save", "", *flags]
    with scratch() as folder, running(command, folder, "Ready to accept connections") as (pid, _):
        yield Server([pid], lambda: ["--url", f"redis://127.0.0.1:{port}"])


@contextlib.contextmanager
def etcd(_binary: Path) -> Iterator[Server]:
    ports = free_ports(6)
    clients, peers = ports[:3], ports[3:]
    members = ",".join(f"m{number}=http://127.0.0.1:{port}" for number, port in enumerate(peers))

    def leader() -> list[object]:
        said = subprocess.run(["etcdctl", "endpoint", "status", "--cluster", "-w", "json", f"--endpoints=127.0.0.1:{clients[0]}"],
                              env={**os.environ, "ETCDCTL_API": "3"}, check=True, capture_output=True, text=True).stdout
        return ["--url", next(one["Endpoint"] for one in json.loads(said) if one["Status"]["header"]["member_id"] == one["Status"]["leader"])]

    with scratch() as folder, contextlib.ExitStack() as stack:
        pids = []
        for number, (client, peer) in enumerate(zip(clients, peers)):
            urls = {"listen-client-urls": client, "advertise-client-urls": client, "listen-peer-urls": peer,
                    "initial-advertise-peer-urls": peer}
            flags = [f"--{flag}=http://127.0.0.1:{port}" for flag, port in urls.items()]
            command = ["etcd", f"--name=m{number}", f"--data-dir=etcd-{number}", f"--initial-cluster={members}", *flags]
            pids.append(stack.enter_context(running(command, folder))[0])
            # The last ones would wait for seconds to hand over to those that are gone.
            stack.callback(os.kill, pids[-1], signal.SIGKILL)
        for client in clients:
            wait_for(client)
        yield Server(pids, leader)


def all_systems() -> list[System]:
    """Those that targets compare stand next to each other: the speed of a machine changes within a round."""
    return [
        System("batch", "batch", ours),
        System("null", "null", null),
        System("three nodes", "acquire", ours),
        System("etcd", "etcd", etcd, ("etcd", "etcdctl")),
        System("one node", "acquire", lambda binary: ours(binary, 1)),
        System("release", "release", ours),
        System("waiting", "wait", ours),
        System("redis", "redis", lambda _: redis("--appendonly", "yes", "--appendfsync", "always"), ("redis-server",)),
        System("redis, memory", "redis", lambda _: redis("--appendonly", "no"), ("redis-server",)),
    ]


def machine() -> tuple[int, int]:
    """Ticks of all cores, and those that were taken away."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split("\n")[0].split()[1:]]
    return sum(ticks[:8]), ticks[7]


def sync_us() -> list[float]:
    """How long it takes to make some bytes durable."""
    with scratch() as folder, open(folder / "synced", "wb", buffering=0) as file:
        file.write(bytes(1 << 20))
        os.fsync(file.fileno())
        took = []
        for number in range(_SYNCS):
            since = time.perf_counter()
            os.pwrite(file.fileno(), b"x" * 200, number * 200)
            os.fdatasync(file.fileno())
            took.append(1e6 * (time.perf_counter() - since))
    return took


def measure(binary: Path, system: System, server: Server, connections: int, seconds: int) -> dict:
    asked = ["--call", system.call, "--connections", connections, "--time", f"{seconds}s", "--warm-up", "500ms", *server.leader()]
    for _ in range(_TRIES):
        (all_before, taken_before), before = machine(), server.cpu_s()
        report = servers.load(binary, *asked)
        (all_after, taken_after), after = machine(), server.cpu_s()
        if taken_after - taken_before <= _STEAL_MAX * (all_after - all_before):
            break
    else:
        print(f"{system.name}: the machine was taken away for more than 2 % of the time in each of {_TRIES} tries", file=sys.stderr)
    # Those of the warm-up were computed too.
    calls = report["calls"] * (seconds + 0.5) / seconds
    latency = report["latency_us"]
    return {"per_s": report["calls_per_s"], "p50": latency["p50"], "p99": latency["p99"], "cpu": 1e6 * (after - before) / calls}


def table(systems: list[System], sizes: list[int]) -> str:
    lines = ["| p50 / p99 in ms, calls a second (least to most), CPU a call | " + " | ".join(f"{size} connection{'s' * (size > 1)}" for size in sizes) + " |",
             "|---|" + "---|" * len(sizes)]
    for system in systems:
        cells = []
        for size in sizes:
            p50, p99, per_s, cpu = (system.median(size, figure) for figure in ("p50", "p99", "per_s", "cpu"))
            rates = system.rounds(size, "per_s")
            cells.append(f"{p50 / 1000:.2f} / {p99 / 1000:.2f}, {per_s / 1000:.2f} k/s ({min(rates) / 1000:.1f} to {max(rates) / 1000:.1f}), {cpu:.0f} us")
        lines.append(f"| {system.name} | {' | '.join(cells)} |")
    return "\n".join(lines)


def targets(systems: list[System], sizes: list[int], sync_us_p50: float, kept: memory.Kept | None) -> Iterator[Target]:
    """What can be said of the targets with what was measured."""
    by_name = {system.name: system for system in systems}
    three, null_, etcd_, batch = (by_name.get(name) for name in ("three nodes", "null", "etcd", "batch"))
    if three and null_ and 1 in sizes:
        p50 = three.median(1, "p50")
        trips = p50 / (null_.median(1, "p50") + 2 * sync_us_p50)
        yield Target.at_most("three nodes, 1 connection: p50 of an acquire, in round trips with two syncs", _TRIPS_MAX, trips, 1)
        if sync_us_p50 < _FAST_SYNC_US:
            yield Target.under("the same in ms", _P50_MS_MAX, p50 / 1000, 2)
    if 64 in sizes:
        for us, peer, least, what, many in ((three, null_, _OF_NULL_MIN, "acquires", 1), (three, etcd_, _OF_ETCD_MIN, "acquires", 1),
                                            (batch, null_, _BATCH_OF_NULL_MIN, f"acquires in batches of {_BATCH_ITEMS}", _BATCH_ITEMS)):
            if us and peer:
                ratio = many * statistics.median(own / other for own, other in zip(us.rounds(64, "per_s"), peer.rounds(64, "per_s")))
                yield Target(f"three nodes, 64 connections: {what} for each call of {peer.name}", f">= {least}", f"{ratio:.2f}", ratio >= least)
    if kept:
        yield Target.at_most("a resource that was just made, in bytes, its name included", _RESOURCE_BYTES_MAX, kept.resource, 0)
        yield Target.at_most("a waiting lease, in bytes, its name included", _LEASE_BYTES_MAX, kept.waiting, 0)
        start_s = kept.start_s * 1_000_000 / kept.started_with
        yield Target.under("a start with 1,000,000 resources and leases, in s", _START_S_MAX, start_s, 1)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--connections", type=int, nargs="+", default=[1, 16, 64, 256])
    parser.add_argument("--decisions", type=Path, metavar="FILE", help="what the benchmark of the core has printed")
    parser.add_argument("--only", nargs="+", choices=[system.name for system in all_systems()], help="measure only these")
    return parser.parse_args()


def installed(systems: list[System]) -> Iterator[System]:
    for system in systems:
        if all(map(shutil.which, system.programs)):
            yield system
        else:
            print(f"{system.name} is not installed: left out", file=sys.stderr)


def main() -> None:
    wish = arguments()
    binary = wish.binary.resolve()
    # The servers end with it, however it ends.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))

    systems = list(installed([system for system in all_systems() if not wish.only or system.name in wish.only]))
    synced = []
    for number in range(wish.rounds):
        print(f"round {number + 1} of {wish.rounds}", file=sys.stderr)
        for system in systems:
            with system.start(binary) as server:
                synced += sync_us()
                for size in wish.connections:
                    system.reports.setdefault(size, []).append(measure(binary, system, server, size, wish.seconds))
    sync50, sync99 = percentile(synced, 0.5), percentile(synced, 0.99)
    rates = table(systems, wish.connections)
    print(f"{rates}\n\nfdatasync: p50 {sync50:.0f} us, p99 {sync99:.0f} us\n", flush=True)

    with scratch() as folder:
        promised = promises.measure(binary, folder, wish.decisions.read_text() if wish.decisions else "")
        kept = memory.measure(binary, folder, 5 * wish.seconds) if shutil.which("wrk") else None
    used = kept.table() if kept else "Memory is not measured: wrk is not installed."
    reached = promises.table([*targets(systems, wish.connections, sync50, kept), *promised])
    print(f"{used}\n\n{reached}", flush=True)


if __name__ == "__main__":
    main()
