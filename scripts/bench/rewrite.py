#!/usr/bin/env python3
"""Times acquires on three nodes while the leader rewrites a checkpoint of 200,000 resources.

Each round pads the leader's slots with a file, as if they had grown, and asks for a backup, which begins
with a checkpoint. It then measures for as long again without a checkpoint. A missed target is reported,
and does not change the exit code.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import clusters
import idle_memory
from launcher import end_on_signals
from targets import Target, print_table, print_targets

PADDING_BYTES = 512 * 2**20
PAUSE_S = 0.002
# The node evicts its records of the creating requests within this time.
SETTLE_S = 75


def request(connection: http.client.HTTPConnection, method: str, path: str) -> Any:
    connection.request(method, path)
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        sys.exit(f"{method} {path} returned {response.status}: {body!r}")
    return json.loads(body)


def checkpoint(address: str) -> None:
    connection = http.client.HTTPConnection(address, timeout=300)
    connection.request("GET", "/v1/cluster/groups/here/copy")
    status = connection.getresponse().status
    connection.close()
    if status != 200:
        sys.exit(f"the backup returned {status}")


def latencies_ms(connection: http.client.HTTPConnection, work: Callable[[Any], None], argument: Any) -> list[float]:
    """Acquires one resource after another until `work` has returned."""
    samples: list[float] = []
    with ThreadPoolExecutor() as pool:
        running = pool.submit(work, argument)
        while not running.done():
            start = time.perf_counter()
            request(connection, "POST", f"/v1/resources/r-{len(samples) * 7_919 % idle_memory.RESOURCES}/acquire")
            samples.append(1000 * (time.perf_counter() - start))
            time.sleep(PAUSE_S)
        running.result()
    return samples


def measure(address: str, directory: Path, rounds: int) -> None:
    idle_memory.create_resources(int(address.rpartition(":")[2]))
    time.sleep(SETTLE_S)
    connection = http.client.HTTPConnection(address, timeout=60)
    for _ in range(2):
        latencies_ms(connection, checkpoint, address)
    before = request(connection, "GET", "/v1/cluster")
    paddings = [slot / "snap.padding" for slot in directory.glob(f"*/node-{before['node']}/state/slots/here.*")]

    rewriting: list[float] = []
    usual: list[float] = []
    for _ in range(rounds):
        for padding in paddings:
            with padding.open("ab") as file:
                os.posix_fallocate(file.fileno(), 0, PADDING_BYTES)
        start = time.monotonic()
        rewriting += latencies_ms(connection, checkpoint, address)
        seconds = time.monotonic() - start
        if all(padding.exists() for padding in paddings):
            sys.exit("no slot was rewritten")
        print(f"a rewrite took {seconds:.1f} s", file=sys.stderr)
        usual += latencies_ms(connection, time.sleep, seconds)

    after = request(connection, "GET", "/v1/cluster")["groups"]
    elections = sum(after[name]["term"] - group["term"] for name, group in before["groups"].items())
    rows, p99s = [], []
    for name, samples in (("During a rewrite", rewriting), ("Otherwise", usual)):
        p99s.append(statistics.quantiles(samples, n=100)[98])
        rows.append(
            [name, str(len(samples)), *(f"{ms:.2f}" for ms in (statistics.median(samples), p99s[-1], max(samples)))]
        )
    print_table(["", "Acquires", "p50, ms", "p99, ms", "Maximum, ms"], rows)
    ratio = p99s[0] / p99s[1]
    print_targets(
        [
            Target("p99 relative to the usual", "<= 2", f"{ratio:.2f}", ratio <= 2),
            Target("Elections", "0", str(elections), elections == 0),
        ]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="a release build")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    end_on_signals()
    with clusters.cluster(args.binary.resolve(), RATEQUEUE_CHECKPOINT_INTERVAL="1h") as cluster:
        measure(cluster.leader_url().removeprefix("http://"), cluster.file.parent, args.rounds)


if __name__ == "__main__":
    main()
