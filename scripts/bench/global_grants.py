"""Measures fast grants of one global resource in three distant regions. Needs root."""

from __future__ import annotations

import socket
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import systems
from launcher.namespaced import across_regions

REGIONS = 3
NODES_PER_REGION = 3
ROUND_TRIP_MS = 75
RATE_PER_REGION = 100
# Enough that a grant from another region delays no later request.
CONNECTIONS = 32
WINDOW_S = 10
MEASURED_S = 15


@dataclass(frozen=True)
class Region:
    """The latencies that one region's client saw."""

    name: str
    p50_ms: float
    p99_ms: float
    percent_under_1_ms: float


def _acquire_in_turn(address: str, first: float, measured_from: float) -> list[float]:
    """Sends one connection's share of a region's acquires, and returns their latencies in ms.

    A latency counts from the send, because a sleep can end most of a millisecond late.
    """
    host, _, port = address.rpartition(":")
    request = f"POST /v1/resources/bench/acquire HTTP/1.1\r\nhost: {address}\r\ncontent-length: 0\r\n\r\n".encode()
    latencies = []
    with socket.create_connection((host, int(port)), systems.READY_S) as connection:
        due = first
        while due < measured_from + MEASURED_S:
            time.sleep(max(0.0, due - time.monotonic()))
            sent = time.monotonic()
            connection.sendall(request)
            response = b""
            while not response.endswith(b"}") and (chunk := connection.recv(65_536)):
                response += chunk
            took_ms = 1000 * (time.monotonic() - sent)
            if not response.startswith(b"HTTP/1.1 200"):
                sys.exit(f"an acquire at {address} was not granted: {response!r}")
            if due >= measured_from:
                latencies.append(took_ms)
            due += CONNECTIONS / RATE_PER_REGION
    return latencies


def _load(name: str, address: str, first: float) -> Region:
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        starts = [first + number / RATE_PER_REGION for number in range(CONNECTIONS)]
        shares = threads.map(lambda start: _acquire_in_turn(address, start, first + WINDOW_S), starts)
        latencies = [latency for share in shares for latency in share]
    percentiles = statistics.quantiles(latencies, n=100)
    return Region(name, percentiles[49], percentiles[98], 100 * statistics.fmean(ms < 1 for ms in latencies))


def measure(binary: Path) -> list[Region]:
    """Acquires at half the quota, spread evenly over the regions. The warm-up fills one window."""
    limit = {"kind": "rate", "quota": 2 * REGIONS * RATE_PER_REGION * WINDOW_S, "window_ms": WINDOW_S * 1000}
    body: dict[str, object] = {"placement": "global", "grants": "fast", "limits": {"requests": limit}}
    with across_regions(binary, REGIONS, NODES_PER_REGION, ROUND_TRIP_MS) as cluster:
        systems.put_resource(f"http://{cluster.nodes()[0].http}", "bench", body)

        names = {region: cluster.region_name(region) for region in cluster.plan.region_numbers()}
        nodes = [cluster.leader(name, region) or cluster.nodes_of(region)[0] for region, name in names.items()]
        begin = time.monotonic() + 1
        starts = [begin + number / (REGIONS * RATE_PER_REGION) for number in range(REGIONS)]
        with ThreadPoolExecutor(REGIONS) as threads:
            return list(threads.map(_load, names.values(), [node.http for node in nodes], starts))
