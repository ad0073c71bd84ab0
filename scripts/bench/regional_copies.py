#!/usr/bin/env python3
"""Compares a regional budget with a global one that has regional copies. Needs root, and takes about ten minutes.

Three regions of three nodes are 80 ms apart, and every tenant has spend in both kinds of budget. The measured region
does not have the global leader. The tenants' global spend comes from a second such region, so the measured one has
copies only for the tenants that it serves. Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

import net
import servers
from copies_cluster import CAP_DOLLARS, COPIES, REGIONAL, Region, wait_until
from launcher import ROOT, end_on_signals
from launcher.namespaced import NamespacedCluster, across_regions
from layout import Failed, Usage

RATIO_MAX = 1.25
ROUND_TRIP_MS = 80
ROUNDS = 4
SAMPLES_MAX = 500
# The rows take turns after this many acquires, so that they share the machine's slow moments. They also share the
# background work for copies. The row from before any copy exists does not, but it has no target: minutes apart, the
# same measurement varies by a factor of two.
TURN_SAMPLES = 20
# Longer than the 60 s after which a copy may be evicted.
IDLE_S = 65
# The time that the last reports of one step get, so that they do not count in the next.
SETTLE_S = 2
REPORTED_WITHIN_S = 90
ISOLATED_S = 12
# The nodes are quiet once they use less than this share of a core together.
QUIET_CORES = 0.3
TEN_DOLLARS = {"input": 0, "output": 1_000_000}


class Benchmark:
    """The steps of one run, which depend on each other's order."""

    def __init__(self, cluster: NamespacedCluster, tenants: int) -> None:
        self._tag = cluster.plan.tag
        self._pids = [process.pid for process in cluster.processes.values()]
        regions = [Region(cluster, number) for number in cluster.plan.region_numbers()]
        home = regions[0].leader("global").region
        self._here, self._other = (region for region in regions if region.number != home)
        self._tenants = [f"t{number}" for number in range(tenants)]
        self._samples = min(SAMPLES_MAX, tenants // (4 * ROUNDS))
        self._active = self._tenants[: self._samples]
        self._unused = self._tenants[self._samples :]
        self._latencies: dict[str, list[float]] = defaultdict(list)
        self.missed: list[str] = []

    def run(self) -> None:
        print(f"{len(self._tenants):,} tenants; measuring in {self._here.name}, at a follower", flush=True)
        idle_without = self._regional_alone()
        self._fill_globally()
        self._compare_latencies()
        self._compare_idle(idle_without)
        self._evict()
        self._isolate()

    def _target(self, text: str, is_met: bool) -> None:
        print(f"{'ok    ' if is_met else 'MISSED'} {text}", flush=True)
        if not is_met:
            self.missed.append(text)

    def _take_unused(self) -> list[str]:
        """Returns tenants that have global spend, but have never had a copy in the measured region."""
        return [self._unused.pop() for _ in range(self._samples)]

    def _time(self, row: str, region: Region, kind: str, tenants: list[str]) -> None:
        latencies = region.acquire(kind, tenants)
        if None in latencies:
            raise Failed(f"{row}: {latencies.count(None)} acquires were not granted")
        self._latencies[row] += filter(None, latencies)

    def _await_quiet(self) -> None:
        """Waits for the checkpoints and evictions after a fill, since all nodes share the machine's cores."""

        def is_quiet() -> bool:
            before = sum(map(servers.cpu_s, self._pids))
            time.sleep(SETTLE_S)
            return bool(sum(map(servers.cpu_s, self._pids)) - before < QUIET_CORES * SETTLE_S)

        time.sleep(IDLE_S)
        waited_s = IDLE_S + wait_until("the nodes are quiet", is_quiet, REPORTED_WITHIN_S)
        print(f"       the nodes were quiet after {waited_s:.0f} s", flush=True)

    def _idle_entries(self) -> dict[str, int]:
        time.sleep(SETTLE_S)
        before = self._here.log_indexes()
        time.sleep(IDLE_S)
        return {group: index - before[group] for group, index in self._here.log_indexes().items()}

    def _regional_alone(self) -> dict[str, int]:
        """Measures the regional budget before any copy exists, since the work for copies can slow it too."""
        self._here.define(REGIONAL)
        self._here.use_global_calendar()
        began = time.monotonic()
        self._here.fill(REGIONAL, self._tenants)
        print(f"       billed every tenant's regional budget in {time.monotonic() - began:.1f} s", flush=True)
        self._await_quiet()
        for _ in range(ROUNDS):
            self._time("regional, before any copy exists", self._here, REGIONAL, self._active)
        return self._idle_entries()

    def _fill_globally(self) -> None:
        here, count = self._here, len(self._tenants)
        for region in (here, self._other):
            region.define(COPIES)
        before, began = here.memory_mib(), time.monotonic()
        self._other.fill(COPIES, self._tenants)
        filled_s = time.monotonic() - began
        lag_s = wait_until(
            "every tenant is reported",
            lambda: here.get(f"/v1/templates/{COPIES}")["instances"] == count,
            REPORTED_WITHIN_S,
        )
        print(f"       billed every tenant in {self._other.name} in {filled_s:.1f} s, reported {lag_s:.1f} s later")
        copies, grown = here.copies(), here.memory_mib() - before
        self._target(f"{count:,} tenants in another region: {copies} copies here", copies == 0)
        print(f"       a node here grew by {grown:.1f} MiB for its global replica, from {before:.1f} MiB")

    def _compare_latencies(self) -> None:
        print(f"       {self._other.name} has {self._other.copies():,} copies", flush=True)
        self._await_quiet()
        here, before = self._here, self._here.memory_mib()
        for region in (here, self._other):
            region.fill(COPIES, self._active)
        for turn in range(ROUNDS):
            new, unused = [f"new-{turn}-{each}" for each in self._active], self._take_unused()
            for first in range(0, self._samples, TURN_SAMPLES):
                part = slice(first, first + TURN_SAMPLES)
                self._time("regional", here, REGIONAL, self._active[part])
                self._time("copies", here, COPIES, self._active[part])
                self._time("regional, first", here, REGIONAL, new[part])
                self._time("copies, first", here, COPIES, unused[part])
            self._time("copies, in the other region", self._other, COPIES, self._active)

        percentiles = {row: statistics.quantiles(each, n=100) for row, each in self._latencies.items()}
        print(f"\n       {f'acquire, {ROUNDS * self._samples:,} samples each':34} median ms   p99 ms")
        for row, each in percentiles.items():
            print(f"       {row:34} {each[49]:9.2f} {each[98]:8.2f}")
        for row, base in (("copies", "regional"), ("copies, first", "regional, first")):
            median, p99 = (percentiles[row][rank] / percentiles[base][rank] for rank in (49, 98))
            self._target(f"'{row}' / '{base}': median {median:.2f}, p99 {p99:.2f}", max(median, p99) <= RATIO_MAX)

        active, copies = (1 + ROUNDS) * self._samples, here.copies()
        self._target(f"{active:,} active tenants: {copies:,} copies", 0 < copies <= active)
        print(f"       a node grew by {here.memory_mib() - before:.1f} MiB, with both budgets' leases and usage rows")

    def _compare_idle(self, without: dict[str, int]) -> None:
        """A group logs its time periodically, so two equal intervals can differ by one entry."""
        for group, entries in self._idle_entries().items():
            text = f"idle for {IDLE_S} s: {entries} entries in {group}, and {without[group]} before any copy existed"
            self._target(text, entries <= without[group] + 1)

    def _evict(self) -> None:
        here = self._here
        before, memory = here.copies(), here.memory_mib()
        here.acquire(COPIES, self._active[:1])
        time.sleep(SETTLE_S)
        after = here.copies()
        self._target(f"one active tenant after the idle time: {before:,} copies fell to {after:,}", after == 1)
        print(f"       a node has {here.memory_mib():.1f} MiB, and had {memory:.1f} MiB before")

    def _isolate(self) -> None:
        here, spent, requests = self._here, 4, CAP_DOLLARS // 10
        self._other.acquire(COPIES, ["large"] * spent, TEN_DOLLARS)
        time.sleep(SETTLE_S)
        net.cut(self._tag, [here.number])
        until = time.monotonic() + ISOLATED_S
        latencies = here.acquire(COPIES, [*self._take_unused(), *(f"new-{each}" for each in self._active)])
        while time.monotonic() < until:
            latencies += here.acquire(COPIES, self._active[:50])
            time.sleep(0.5)
        granted = len(latencies) - latencies.count(None)
        self._target(
            f"isolated: {granted:,} of {len(latencies):,} requests that fit were granted", None not in latencies
        )
        large = requests - here.acquire(COPIES, ["large"] * requests, TEN_DOLLARS).count(None)
        text = f"isolated: a tenant with {10 * (requests - spent)} dollars left was granted {10 * large}"
        self._target(text, large == requests - spent)
        print(f"       the open report is {here.gauge('ratequeue_budget_report_age_seconds'):.1f} s old")
        net.heal(self._tag)

        def global_spend() -> list[int]:
            usage = self._other.get(f"/v1/resources/{COPIES}:large/usage")
            limits = {} if usage.get("stale") else usage.get("limits", {})
            return [limit["used"] for limit in limits.values()]

        expected = [(spent + large) * 10_000_000]
        lag_s = wait_until("the global spend is complete", lambda: global_spend() == expected, REPORTED_WITHIN_S)
        print(f"       the global spend was complete {lag_s:.1f} s after the partition ended")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/ratequeue")
    parser.add_argument("--tenants", type=int, default=100_000, help="from 100 to 500,000")
    args = parser.parse_args()
    if not 100 <= args.tenants <= 500_000:
        parser.error("--tenants must be from 100 to 500,000")
    end_on_signals()
    try:
        with across_regions(args.binary, 3, 3, ROUND_TRIP_MS) as cluster:
            benchmark = Benchmark(cluster, args.tenants)
            benchmark.run()
    except (Failed, Usage, OSError) as error:
        sys.exit(f"regional_copies.py: {error}")
    return 1 if benchmark.missed else 0


if __name__ == "__main__":
    sys.exit(main())
