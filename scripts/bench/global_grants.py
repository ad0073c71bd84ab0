"""Measures fast grants of one global resource in three distant regions. Needs root."""

from __future__ import annotations

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import servers
import systems

sys.path.insert(0, str(servers.ROOT / "tests" / "testnet"))

import cluster as testnet

REGIONS = 3
NODES_PER_REGION = 3
ROUND_TRIP_MS = 75
RATE_PER_REGION = 100
WINDOW_S = 10
MEASURED_S = 15


@dataclass(frozen=True)
class Region:
    """The latencies that one region's client saw."""

    name: str
    p50_ms: float
    p99_ms: float
    percent_under_1_ms: float


def measure(binary: Path) -> list[Region]:
    """Acquires at half the quota, spread evenly over the regions. The warm-up fills one window."""
    limit = {"kind": "rate", "quota": 2 * REGIONS * RATE_PER_REGION * WINDOW_S, "window_ms": WINDOW_S * 1000}
    body: dict[str, object] = {"placement": "global", "grants": "fast", "limits": {"requests": limit}}
    tag = f"bn{os.getpid() % 10_000_000}"
    with testnet.running(binary, tag, REGIONS, NODES_PER_REGION, ROUND_TRIP_MS) as cluster:
        systems.put_resource(f"http://{cluster.nodes()[0].http}", "bench", body)

        def load(region: int) -> Region:
            name = cluster.region_name(region)
            node = cluster.leader(name, region) or cluster.nodes_of(region)[0]
            report = servers.load(
                binary,
                *("--url", f"http://{node.http}", "--resource", "bench", "--rate", RATE_PER_REGION),
                *("--connections", 32, "--warm-up", f"{WINDOW_S}s", "--time", f"{MEASURED_S}s"),
            )
            latency, share = report["latency_us"], report["calls_under_1_ms"] / report["calls"]
            return Region(name, latency["p50"] / 1000, latency["p99"] / 1000, 100 * share)

        with ThreadPoolExecutor(REGIONS) as threads:
            return list(threads.map(load, cluster.plan.region_numbers()))
