#!/usr/bin/env python3
"""Compares RateQueue with Redis and a null server on this machine, and checks the performance targets.

The systems take turns, in new processes for each round. A figure is the median of its rounds, and
a ratio is the median of the ratios within each round. A missed target is reported, and does not
change the exit code. The regions need root, and are skipped without it.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import signal
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import global_grants
import idle_memory
import peers
import servers
import systems
from targets import Target, print_table, print_targets

WARM_UP_S = 0.5
BATCH_ITEMS = 64
PARTS = ("speed", "regions", "memory")


@dataclass(frozen=True)
class Row:
    """One kind of request to one system."""

    name: str
    call: str = "acquire"
    has_key: bool = False

    @property
    def decisions(self) -> int:
        return BATCH_ITEMS if self.call == "batch" else 1


@dataclass(frozen=True)
class Column:
    """The conditions of a measurement."""

    connections: int
    has_slow_fsync: bool = False
    per_s: int | None = None
    """A fixed rate. Without one, each connection sends as fast as it can."""

    def __str__(self) -> str:
        load = f"Every {1000 // self.per_s} ms" if self.per_s else f"{self.connections} without pauses"
        return load + ", slower fsync" * self.has_slow_fsync


@dataclass(frozen=True)
class Sample:
    """One measurement. The rate and the servers' CPU time are per decision."""

    p50_ms: float
    p99_ms: float
    per_s: float
    cpu_us: float


NULL = Row("Null handler", "null")
REDIS = Row("Redis, one node", "redis")
REDIS_THREE = Row("Redis, three nodes, `WAIT 1`", "redis-wait")
COMMITTED = (Row("Committed"), Row("Committed, with a key", has_key=True))
BATCHES = (Row("Batches of 64", "batch"), Row("Batches of 64, with a key", "batch", has_key=True))
FAST = (Row("Fast"), Row("Fast, with a key", has_key=True))
ETCD = Row("etcd, three nodes", "etcd")
FOLLOWER = Row("Committed, with a key, at a follower", has_key=True)
BASELINES = {row: replace(row, name=f"{row.name}, baseline") for row in (COMMITTED[1], FOLLOWER, FAST[1])}
PACKAGED = {row: replace(row, name=f"{row.name}, packaged") for row in (COMMITTED[1], FAST[1])}
ONE, SLOW, MANY = Column(1), Column(1, has_slow_fsync=True), Column(64)
MANY_SLOW = Column(64, has_slow_fsync=True)
SPACED = Column(1, per_s=200)

Start = Callable[[], contextlib.AbstractContextManager[peers.Server]]


class Samples:
    """The samples of all rounds."""

    def __init__(self) -> None:
        self.rounds: dict[tuple[Row, Column], list[Sample]] = defaultdict(list)

    def median(self, row: Row, column: Column, figure: str) -> float:
        return float(statistics.median(getattr(sample, figure) for sample in self.rounds[row, column]))

    def ratio(self, figure: str, own: tuple[Row, Column], other: tuple[Row, Column]) -> float:
        pairs = zip(self.rounds[own], self.rounds[other], strict=True)
        return float(statistics.median(getattr(a, figure) / getattr(b, figure) for a, b in pairs))


def sample(binary: Path, server: peers.Server, row: Row, column: Column, seconds: float) -> Sample:
    flags = ["--url", server.url, "--call", row.call, "--resource", "bench", "--connections", column.connections]
    flags += ["--time", f"{seconds * 1000:.0f}ms", "--warm-up", f"{WARM_UP_S * 1000:.0f}ms"]
    flags += ["--rate", column.per_s] if column.per_s else []
    before = server.cpu_s()
    report = servers.load(binary, *flags, *(["--idempotency-keys"] if row.has_key else []))
    cpu_s = server.cpu_s() - before
    if not report["calls_per_s"]:
        sys.exit(f"{row.name}: no request completed within {seconds} s. Raise --seconds.")
    latency, per_s = report["latency_us"], report["calls_per_s"] * row.decisions
    return Sample(latency["p50"] / 1000, latency["p99"] / 1000, per_s, 1e6 * cpu_s / (per_s * (seconds + WARM_UP_S)))


def plan_rows(binary: Path, baseline: Path | None, packaged: Path | None, has_etcd: bool) -> list[tuple[Row, Start]]:
    plan: list[tuple[Row, Start]] = [
        (NULL, partial(peers.null, binary)),
        (REDIS, partial(systems.redis, 0)),
        (REDIS_THREE, partial(systems.redis, 2)),
    ]
    for row in (*COMMITTED, FOLLOWER, *FAST, *BATCHES):
        grants = "fast" if row in FAST else "committed"
        for own, build in ((row, binary), (BASELINES.get(row), baseline), (PACKAGED.get(row), packaged)):
            if own and build:
                plan.append((own, partial(systems.ratequeue, build.resolve(), grants, row == FOLLOWER)))
    return [*plan, (ETCD, peers.etcd)] if has_etcd else plan


def measure_speed(binary: Path, plan: list[tuple[Row, Start]], rounds: int, seconds: float) -> Samples:
    samples = Samples()
    for number in range(rounds):
        print(f"round {number + 1} of {rounds}", file=sys.stderr)
        for row, start in plan:
            with start() as server:
                # First, so that the state that the other loads leave does not count as its cost.
                samples.rounds[row, SPACED].append(sample(binary, server, row, SPACED, seconds * 2))
                for column in (ONE, MANY):
                    samples.rounds[row, column].append(sample(binary, server, row, column, seconds))
            # These do not call fsync through a shared libc.
            if row in (ETCD, *PACKAGED.values()) or systems.is_static(binary):
                continue
            with systems.slower_fsync(), start() as server:
                samples.rounds[row, SLOW].append(sample(binary, server, row, SLOW, seconds / 2))
                samples.rounds[row, MANY_SLOW].append(sample(binary, server, row, MANY_SLOW, seconds))
    return samples


def print_speed(samples: Samples) -> None:
    def cells(row: Row) -> list[str]:
        median = partial(samples.median, row)
        rates = [each.per_s for each in samples.rounds[row, MANY]]
        return [
            row.name,
            f"{median(SPACED, 'p50_ms'):.2f} / {median(SPACED, 'p99_ms'):.2f} / {median(SPACED, 'cpu_us') / 1000:.2f}",
            f"{median(ONE, 'p50_ms'):.3f} / {median(ONE, 'p99_ms'):.2f}",
            f"{median(SLOW, 'p50_ms'):.3f}" if (row, SLOW) in samples.rounds else "",
            f"{median(MANY, 'per_s'):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})",
            f"{median(MANY_SLOW, 'per_s'):,.0f}" if (row, SLOW) in samples.rounds else "",
            f"{samples.ratio('per_s', (row, MANY), (NULL, MANY)):.2f}",
            f"{median(MANY, 'cpu_us'):.1f}",
        ]

    header = ["System", "Every 5 ms: p50 / p99 / CPU, ms", "1 connection: p50 / p99, ms", "With slower fsync: p50, ms"]
    header += ["64 connections: decisions/s", "With slower fsync", "Of null", "Server CPU, us"]
    print_table(header, [cells(row) for row, column in list(samples.rounds) if column == ONE])
    for own, row in BASELINES.items():
        if (row, MANY) in samples.rounds:
            print_baseline(samples, own, row)


def print_baseline(samples: Samples, own: Row, baseline: Row) -> None:
    def cells(column: Column) -> list[str]:
        figures = ("p50_ms", "p99_ms", "cpu_us", "per_s")
        ratios = [samples.ratio(figure, (own, column), (baseline, column)) for figure in figures]
        ratios += [samples.ratio("per_s", (row, column), (REDIS_THREE, column)) for row in (own, baseline)]
        return [str(column), *(f"{each:.2f}" for each in ratios)]

    header = [own.name, "p50 / baseline's", "p99 / baseline's", "CPU / baseline's", "Rate / baseline's"]
    header += ["Rate / replicated Redis's", "The same for the baseline"]
    print_table(header, [cells(column) for row, column in list(samples.rounds) if row == own])


def speed_targets(samples: Samples) -> Iterator[Target]:
    def rate(row: Row, other: Row, least: float, column: Column = MANY) -> Target:
        ratio = samples.ratio("per_s", (row, column), (other, column))
        name = f"{row.name}: rate{' with the slower fsync,' * column.has_slow_fsync} relative to {other.name}"
        return Target(name, f">= {least}", f"{ratio:.2f}", ratio >= least)

    def median(what: str, own: tuple[Row, Column], other: tuple[Row, Column], most: float) -> Target:
        ratio = samples.ratio("p50_ms", own, other)
        return Target(f"{own[0].name}: {what}", f"<= {most}", f"{ratio:.2f}", ratio <= most)

    for row in COMMITTED:
        yield rate(row, NULL, 0.3)
        yield rate(row, REDIS_THREE, 1)
        if (row, MANY_SLOW) in samples.rounds:
            yield rate(row, REDIS_THREE, 2, MANY_SLOW)
        yield median(f"p50 relative to {REDIS_THREE.name}", (row, ONE), (REDIS_THREE, ONE), 1)
    if (PACKAGED[COMMITTED[1]], MANY) in samples.rounds:
        yield rate(PACKAGED[COMMITTED[1]], REDIS_THREE, 1)
    for row in BATCHES:
        yield rate(row, NULL, 3)
    for row in FAST:
        yield rate(row, NULL, 0.45)
        yield rate(row, REDIS, 1)
        yield median(f"p50 relative to {NULL.name}", (row, ONE), (NULL, ONE), 2)
        # "Unchanged", with a margin for the noise between two runs.
        if (row, SLOW) in samples.rounds:
            yield median("p50 with the slower fsync, relative to without", (row, SLOW), (row, ONE), 1.2)
    if (ETCD, MANY) in samples.rounds:
        yield rate(COMMITTED[0], ETCD, 6)


def region_targets(regions: list[global_grants.Region]) -> Iterator[Target]:
    for region in regions:
        share = region.percent_under_1_ms
        measured = f"{share:.1f} % (p50 {region.p50_ms:.2f} ms, p99 {region.p99_ms:.2f} ms)"
        yield Target(f"Fast and global: grants under 1 ms in {region.name}", ">= 95 %", measured, share >= 95)


def memory_targets(idle: float, restarted: float) -> Iterator[Target]:
    for when, size in (("", idle), (", after a restart", restarted)):
        yield Target(f"Bytes per idle resource{when}", "<= 600", f"{size:.0f}", size <= 600)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="a release build; a static one skips the slow fsync")
    parser.add_argument("--baseline", type=Path, help="another build to measure in the same rounds")
    parser.add_argument("--packaged", type=Path, help="the profile-guided build to measure in the same rounds")
    parser.add_argument("--etcd", action="store_true", help="also measure a put on three etcd nodes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of one measurement")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    args = parser.parse_args()
    if args.rounds < 1 or not 0.1 <= args.seconds <= 600:
        parser.error("--rounds must be at least 1, and --seconds between 0.1 and 600")
    if not os.access(args.binary, os.X_OK):
        parser.error(f"{args.binary} is not executable: run `cargo build --release`")
    for program in ("redis-server", "cc", *["etcd"] * args.etcd):
        if "speed" in args.only and not shutil.which(program):
            parser.error(f"{program} is not installed: run `scripts/setup.sh bench`")
    return args


def main() -> None:
    args = arguments()
    binary = args.binary.resolve()
    # Unwind, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))

    targets: list[Target] = []
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(idle_memory.idle_node(binary)) if "memory" in args.only else None
        if "speed" in args.only:
            print(f"Redis {systems.prefer_redis_8()}")
            plan = plan_rows(binary, args.baseline, args.packaged, args.etcd)
            samples = measure_speed(binary, plan, args.rounds, args.seconds)
            print(f"fdatasync: p50 {statistics.median(peers.sync_us()):.0f} us\n")
            print_speed(samples)
            targets += speed_targets(samples)
        if "regions" in args.only and os.geteuid() != 0:
            print("skipping the regions: network namespaces need root", file=sys.stderr)
        elif "regions" in args.only:
            targets += region_targets(global_grants.measure(binary))
        if node:
            targets += memory_targets(*node.measure())
    print_targets(targets)


if __name__ == "__main__":
    main()
