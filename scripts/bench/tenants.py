#!/usr/bin/env python3
"""Times whole calls on three nodes: bare, and with prices and two budgets for 20,000 tenants.

A whole call is an acquire and its release. The builds take turns in short rounds, each on a new cluster. A long
run then includes the leader's checkpoints. The script fails unless every priced call was charged to its budget.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import statistics
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import clusters
import servers
from launcher import end_on_signals
from targets import Target, print_table, print_targets
from usage_rows import LOAD, RESOURCE, SPEND, USED, metric, send

TENANTS = 20_000
BATCH = 128
CONNECTIONS = {1: 32, BATCH: 4}
"""By the number of calls in a request."""
ROUND_S = 4
NOISE = 1.1
CHECKPOINTS = 2
LONG_S_MAX = 660
"""A node writes a checkpoint at least every five minutes."""
LIMITS = {"rate": {"kind": "rate", "algorithm": "token_bucket", "quota": 10**12, "window_ms": 1_000}}
CAP = {"limits": {"cap": {"kind": "rate", "cost": "spend", "quota": 10**15, "window_ms": 86_400_000}}}
ROWS = {"Bare": "bare", "Prices and two budgets": "priced"}


@dataclass(frozen=True)
class Sample:
    calls: int
    seconds: float
    cpu_s: float

    @property
    def per_s(self) -> float:
        return self.calls / self.seconds

    @property
    def cpu_us(self) -> float:
        return 1e6 * self.cpu_s / self.calls


class Connection:
    """A minimal HTTP client, because the load shares its cores with the nodes."""

    def __init__(self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._host, self._reader, self._writer = host, reader, writer

    async def post(self, path: str, body: object) -> Any:
        text = json.dumps(body)
        head = f"host: {self._host}\r\ncontent-type: application/json\r\nidempotency-key: {uuid.uuid4().hex}"
        self._writer.write(f"POST {path} HTTP/1.1\r\n{head}\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode())
        response = await self._reader.readuntil(b"\r\n\r\n")
        length = int(response.partition(b"content-length: ")[2].partition(b"\r")[0])
        result = json.loads(await self._reader.readexactly(length))
        if problem := next((part for part in [result, *result.get("items", [])] if "code" in part), None):
            sys.exit(f"POST {path} failed: {problem}")
        return result


class Load:
    """Calls one resource of a cluster, for each tenant in turn."""

    def __init__(self, cluster: clusters.BenchCluster, resource: str) -> None:
        self.url, self._pid, self._resource = cluster.leader_url(), cluster.pid, resource
        self._lanes = itertools.cycle(f"tenant-{number}" for number in range(TENANTS))
        self.calls = 0

    @contextlib.asynccontextmanager
    async def _connection(self) -> AsyncIterator[Connection]:
        address = urlsplit(self.url)
        reader, writer = await asyncio.open_connection(address.hostname, address.port, limit=2**20)
        with contextlib.closing(writer):
            yield Connection(address.netloc, reader, writer)

    def _acquire(self) -> dict[str, object]:
        return {"load": LOAD, "lane": next(self._lanes)} if self._resource == "priced" else {"load": LOAD}

    async def _call(self, batch: int, until: float, calls_max: float) -> None:
        async with self._connection() as connection:
            while time.monotonic() < until and self.calls < calls_max:
                self.calls += batch
                if batch == 1:
                    lease = await connection.post(f"/v1/resources/{self._resource}/acquire", self._acquire())
                    await connection.post(f"/v1/leases/{lease['id']}/release", {"used": USED})
                    continue
                items = [{"resource": self._resource, **self._acquire()} for _ in range(batch)]
                held = (await connection.post("/v1/acquire:batch", {"items": items}))["items"]
                await connection.post("/v1/release:batch", {"items": [{"id": it["id"], "used": USED} for it in held]})

    def run(self, batch: int, seconds: float, calls_max: float = float("inf")) -> Sample:
        calls, began, cpu_s = self.calls, time.monotonic(), servers.cpu_s(self._pid)

        async def call_on_all() -> None:
            await asyncio.gather(*(self._call(batch, began + seconds, calls_max) for _ in range(CONNECTIONS[batch])))

        asyncio.run(call_on_all())
        return Sample(self.calls - calls, time.monotonic() - began, servers.cpu_s(self._pid) - cpu_s)

    def check_spend(self) -> None:
        spent = send("GET", f"{self.url}/v1/resources/company/usage")["limits"]["cap"]["used"]
        if self._resource == "priced" and spent != self.calls * SPEND:
            sys.exit(f"{self.calls} calls have spent {spent} instead of {self.calls * SPEND}")


def prepare(cluster: clusters.BenchCluster, resource: str) -> Load:
    """Defines the resources, and makes one call for each tenant."""
    load = Load(cluster, resource)
    send("PUT", f"{load.url}/v1/templates/tenants", {"match": "tenant:*", **CAP})
    send("PUT", f"{load.url}/v1/resources/company", CAP)
    send("PUT", f"{load.url}/v1/resources/bare", {"limits": LIMITS})
    priced = {**RESOURCE, "limits": LIMITS, "budgets": ["tenant:{lane}", "company"]}
    send("PUT", f"{load.url}/v1/resources/priced", priced)
    load.run(BATCH, LONG_S_MAX, TENANTS)
    return load


def compare(builds: list[Path], rounds: int) -> list[Target]:
    """Prints the short rounds of the first build, and returns its targets against the second."""
    samples: dict[tuple[str, int, int], list[Sample]] = defaultdict(list)
    for _, (row, resource), (nth, build) in itertools.product(range(rounds), ROWS.items(), enumerate(builds)):
        with clusters.cluster(build) as cluster:
            load = prepare(cluster, resource)
            for batch in CONNECTIONS:
                samples[row, batch, nth].append(load.run(batch, ROUND_S))
            load.check_spend()

    rows, targets = [], []
    for row, batch in itertools.product(ROWS, CONNECTIONS):
        name, own = (f"{row}, {'single' if batch == 1 else 'in batches'}", samples[row, batch, 0])
        per_s, cpu_us = (statistics.median(it.per_s for it in own), statistics.median(it.cpu_us for it in own))
        rows.append([name, f"{per_s:,.0f}", f"{cpu_us:.0f}"])
        if ratios := sorted(a.cpu_us / b.cpu_us for a, b in zip(own, samples[row, batch, 1], strict=False)):
            ratio = statistics.median(ratios)
            measured = f"{ratio:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            targets.append(
                Target(f"{name}: CPU time relative to the baseline", f"<= {NOISE}", measured, ratio <= NOISE)
            )
    print_table(["Short rounds", "Whole calls per second", "CPU time on all nodes, us"], rows)
    return targets


def run_across_checkpoints(binary: Path) -> None:
    with clusters.cluster(binary) as cluster:
        load = prepare(cluster, "priced")
        samples: list[Sample] = []
        indexes = {metric([load.url], "ratequeue_checkpoint_index")["here"]}
        while len(indexes) <= CHECKPOINTS and len(samples) * 10 < LONG_S_MAX:
            samples.append(load.run(BATCH, 10))
            indexes.add(metric([load.url], "ratequeue_checkpoint_index", 0)["here"])
        load.check_spend()
    whole = Sample(*(sum(getattr(it, name) for it in samples) for name in ("calls", "seconds", "cpu_s")))
    cells = [len(indexes) - 1, whole.seconds, whole.per_s, min(it.per_s for it in samples), whole.cpu_us]
    header = ["Checkpoints", "Seconds", "Priced calls per second, in batches", "In the slowest 10 s", "CPU time, us"]
    print_table(header, [[f"{cell:,.0f}" for cell in cells]])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="a release build")
    parser.add_argument("--baseline", type=Path, help="another build to measure in the same rounds")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    end_on_signals()
    targets = compare([build.resolve() for build in (args.binary, args.baseline) if build], args.rounds)
    run_across_checkpoints(args.binary.resolve())
    if targets:
        print_targets(targets)


if __name__ == "__main__":
    main()
