#!/usr/bin/env python3
"""Times the scan behind `template stats`, and its effect on acquires, at the leader of three nodes.

Periods with and without a client that polls the route take turns, so that a drift of the machine affects both.
The script fails if the scan misses the fullest tenant, or if polling more than doubles the p99 of an acquire.
"""

from __future__ import annotations

import argparse
import http.client
import json
import statistics
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import clusters
from launcher import ROOT, end_on_signals
from usage_rows import BATCH, CONNECTIONS, send

CAP = 100_000_000
TEMPLATE = {
    "match": "tenant:*",
    "limits": {"spend_per_month": {"kind": "rate", "quota": CAP, "period": "month", "cost": "spend"}},
}
MODEL = {
    "limits": {"rps": {"kind": "rate", "quota": 10_000_000, "window_ms": 1_000, "cost": "one"}},
    "prices": {"load": 1_000_000},
    "budgets": ["tenant:{lane}"],
}
PERIOD_S = 11
"""Longer than a node keeps the result of a scan, so that each period of polling includes one."""
ACQUIRE_INTERVAL_S = 0.005
POLL_INTERVAL_S = 1


def fill(url: str, tenants: int) -> None:
    """Charges each tenant once. The last one spends 99 % of its cap."""

    def charge(first: int) -> None:
        numbers = range(first, min(first + BATCH, tenants))
        loads = {n: CAP * 99 // 100 if n == tenants - 1 else 1 + n * 7919 % (CAP // 2) for n in numbers}
        items = [{"resource": "model", "lane": str(n), "load": load} for n, load in loads.items()]
        held = send("POST", f"{url}/v1/acquire:batch", {"items": items})["items"]
        send("POST", f"{url}/v1/release:batch", {"items": [{"id": lease["id"]} for lease in held]})

    send("PUT", f"{url}/v1/templates/tenants", TEMPLATE)
    send("PUT", f"{url}/v1/resources/model", MODEL)
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(charge, range(0, tenants, BATCH)))


def acquire(url: str) -> list[float]:
    """Acquires and releases for one period, and returns the seconds that each acquire took."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=30)

    def post(path: str, **body: object) -> str:
        connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        return str(json.load(connection.getresponse())["id"])

    times, end = [], time.monotonic() + PERIOD_S
    while (start := time.monotonic()) < end:
        lease = post("/v1/resources/model/acquire", lane="caller", load=1)
        times.append(time.monotonic() - start)
        post(f"/v1/leases/{lease}/release")
        time.sleep(ACQUIRE_INTERVAL_S)
    return times


def poll(url: str, tenants: int) -> float:
    """Reads the route for one period, and returns the seconds of the first request, which causes a scan."""
    times, end = [], time.monotonic() + PERIOD_S - 2 * POLL_INTERVAL_S
    while (start := time.monotonic()) < end:
        stats = send("GET", f"{url}/v1/templates/tenants/stats")
        times.append(time.monotonic() - start)
        if stats["scanned"] < tenants or stats["fullest"][0]["name"] != f"tenant:{tenants - 1}":
            sys.exit(f"the scan is wrong: {stats}")
        time.sleep(POLL_INTERVAL_S)
    return times[0]


def p99_ms(label: str, times: list[float]) -> float:
    cuts = [cut * 1000 for cut in statistics.quantiles(times, n=100)]
    print(f"{len(times)} acquires {label}: p50 {cuts[49]:.2f} ms, p99 {cuts[98]:.2f} ms")
    return cuts[98]


def measure(url: str, tenants: int, rounds: int) -> None:
    alone: list[float] = []
    polled: list[float] = []
    scans = []
    with ProcessPoolExecutor(1) as acquirer:
        for _ in range(rounds):
            alone += acquirer.submit(acquire, url).result()
            running = acquirer.submit(acquire, url)
            scans.append(poll(url, tenants))
            polled += running.result()
    print(f"a scan of {tenants:,} tenants: median {statistics.median(scans):.2f} s, longest {max(scans):.2f} s")
    if 2 * p99_ms("alone", alone) < p99_ms("beside polling", polled):
        sys.exit("polling more than doubled the p99")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/ratequeue")
    parser.add_argument("--tenants", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--settle", type=int, default=70, help="seconds in which the new instances become idle")
    args = parser.parse_args()
    end_on_signals()
    with clusters.cluster(args.binary.resolve()) as cluster:
        fill(cluster.leader_url(), args.tenants)
        time.sleep(args.settle)
        measure(cluster.leader_url(), args.tenants, args.rounds)


if __name__ == "__main__":
    main()
