#!/usr/bin/env python3
"""Fills three nodes with rows of daily usage, and reads them all from the leader.

Each lease has its own pair of a resource and a lane, so those beyond 1,000,000 overflow. The script
reports times, memory and terms. It fails if a sum is wrong, or if the read causes an election.
"""

from __future__ import annotations

import argparse
import re
import sys
import time
import urllib.parse
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import clusters
import idle_memory
import servers
from launcher import ROOT, Client, end_on_signals, retry_until_ok

ROWS_MAX = 1_000_000
LANES = 1_000
BATCH = 250
CONNECTIONS = 4
RESOURCE = {
    "limits": {"slots": {"kind": "concurrency", "quota": LANES}},
    "prices": {"input": 2_500_000, "output": 10_000_000, "cache_read": 2_500_000},
    "usage_days": 35,
}
LOAD = {"input": 1_000, "output": 3_000}
USED = {"input": 300, "output": 100}
SPEND = 1_750
# Explicit, so that a run may span the end of a month.
ALL_DAYS = {"from": "2000-01-01", "to": "9999-12-31"}


def send(method: str, url: str, body: object = None) -> Any:
    """Sends a request, and retries it with the same key while it or one of its items gets a 503."""
    origin, _, path = url.partition("/v1/")
    return retry_until_ok(Client(origin).request, method, f"/v1/{path}", body, uuid.uuid4().hex)


def metric(urls: list[str], name: str, wait_s: float = 1) -> dict[str, int]:
    """Returns the highest value of a metric on any node, by group. A node caches its metrics for a second."""
    time.sleep(wait_s)
    values: dict[str, int] = {}
    for url in urls:
        text = Client(url).ok("GET", "/metrics")
        for group, value in re.findall(rf'^{name}{{group="(\w+)"}} (\d+)', text, re.MULTILINE):
            values[group] = max(values.get(group, 0), int(value))
    return values


def fill(url: str, leases: int) -> None:
    def fill_resource(first: int) -> None:
        name, lanes = f"model-{first // LANES:04}", range(min(LANES, leases - first))
        send("PUT", f"{url}/v1/resources/{name}", RESOURCE)
        for at in lanes[::BATCH]:
            acquires = [{"resource": name, "lane": f"tenant-{n:03}", "load": LOAD} for n in lanes[at : at + BATCH]]
            held = send("POST", f"{url}/v1/acquire:batch", {"items": acquires})["items"]
            send("POST", f"{url}/v1/release:batch", {"items": [{"id": lease["id"], "used": USED} for lease in held]})

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(fill_resource, range(0, leases, LANES)))


def read(url: str, **filters: str) -> Counter[str]:
    """Reads all pages, prints their times, and returns the sums of their rows."""
    sums: Counter[str] = Counter()
    cursor, times = "", []
    while cursor is not None:
        query = urllib.parse.urlencode({"limit": 1_000, "cursor": cursor, **ALL_DAYS, **filters})
        start = time.monotonic()
        page = send("GET", f"{url}/v1/usage?{query}")
        times.append(time.monotonic() - start)
        for row in page["items"]:
            sums["overflow" if row["resource"] == "(other)" else "rows"] += row["leases"]
            sums["spend"] += row["spend"]
        cursor = page.get("next_cursor")
    print(
        f"read {filters or 'all'}: {sums['rows']:,} rows and {sums['overflow']:,} overflowed leases in "
        f"{sum(times):.2f} s; {len(times)} pages, the slowest {max(times) * 1000:.0f} ms"
    )
    return sums


def measure(cluster: clusters.BenchCluster, leases: int, settle_s: int) -> None:
    urls = [f"http://{place}" for place in cluster.places]

    def report(stage: str) -> dict[str, int]:
        terms = metric(urls, "ratequeue_term")
        memory = [idle_memory.anonymous_bytes(pid) >> 20 for pid in servers.children(cluster.pid)]
        print(f"{stage}: MiB by node {memory}, terms {terms}", flush=True)
        return terms

    report("empty")
    start = time.monotonic()
    fill(cluster.leader_url(), leases)
    report(f"filled with {leases:,} leases in {time.monotonic() - start:.1f} s")
    time.sleep(settle_s)
    terms, leader = report(f"idle for {settle_s} s"), cluster.leader_url()
    sums = read(leader)
    # A filter that nothing passes visits every resource in one request.
    read(leader, lane="absent")
    if report("read") != terms:
        sys.exit("a term changed during the read")

    overflow = max(0, leases - ROWS_MAX)
    found = (sums["rows"], sums["overflow"], metric(urls, "ratequeue_usage_overflow_total")["here"], sums["spend"])
    if found != (expected := (leases - overflow, overflow, overflow, leases * SPEND)):
        sys.exit(f"rows, overflow, its metric and spend are {found} instead of {expected}")
    print("the sums are exact, and no term changed during the read")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/ratequeue")
    parser.add_argument("--leases", type=int, default=ROWS_MAX + 5_000)
    parser.add_argument("--settle", type=int, default=130, help="seconds in which the nodes evict the ended leases")
    args = parser.parse_args()
    end_on_signals()
    with clusters.cluster(args.binary.resolve()) as cluster:
        measure(cluster, args.leases, args.settle)


if __name__ == "__main__":
    main()
