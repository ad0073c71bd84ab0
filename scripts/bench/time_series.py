#!/usr/bin/env python3
"""Measures a node that has 30 days of history for 1,000 busy resources, and checks the targets.

The server's own code writes that history, in a test that fills every bucket with random values.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import clusters
from idle_memory import anonymous_bytes
from launcher import Node, end_on_signals, serve

RESOURCES = 1_000
MIB = 1 << 20
DISK_MAX_MIB = 256
CHART_MAX_MS = 200
LOAD_TIMEOUT_S = 60
ROUNDS = 9
LIMITS = {
    "rpm": {"kind": "rate", "quota": 10_000, "window_ms": 60_000},
    "slots": {"kind": "concurrency", "quota": 500},
    "tpm": {"kind": "rate", "quota": 20_000_000, "window_ms": 60_000, "cost": "load"},
}
QUERIES = [*(f"range={span}&resource=r500" for span in ("6h", "24h", "7d", "30d")), "range=30d&limit=5"]


@contextlib.contextmanager
def running(binary: Path, directory: Path) -> Iterator[Node]:
    start = time.monotonic()
    with serve(binary, directory / "data", env={"RATEQUEUE_LOG": "error"}, stop=signal.SIGTERM) as node:
        print(f"ready after {time.monotonic() - start:.2f} s")
        yield node


def wait_until_loaded(node: Node) -> float:
    """Returns the seconds until the last resource has its oldest hour."""
    start = time.monotonic()
    while time.monotonic() < start + LOAD_TIMEOUT_S:
        series = node.ok("GET", "/v1/stats?range=30d&resource=r999")["resources"]
        if series and all(series["r999"]["granted"][:-1]):
            return time.monotonic() - start
        time.sleep(0.1)
    sys.exit(f"the node did not load its history within {LOAD_TIMEOUT_S} s")


def request_ms(node: Node, query: str) -> float:
    start = time.monotonic()
    response, text = node.send("GET", f"/v1/stats?{query}")
    assert response.status == 200, text
    elapsed = time.monotonic() - start
    # A node pauses after each slow read, for three times its duration.
    time.sleep(3 * elapsed)
    return elapsed * 1_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("tests", nargs="+", help="the command that runs the server's unit tests")
    args = parser.parse_args()
    end_on_signals()
    with clusters.scratch() as directory:
        with running(args.binary.resolve(), directory) as node:
            for number in range(RESOURCES):
                node.ok("PUT", f"/v1/resources/r{number}", {"limits": LIMITS})
            before = anonymous_bytes(node.pid)
        environment = os.environ | {"RATEQUEUE_DATA": str(directory / "data")}
        subprocess.run([*args.tests, "--ignored", "a_month_of_busy_resources"], env=environment, check=True)

        with running(args.binary.resolve(), directory) as node:
            print(f"history loaded {wait_until_loaded(node):.2f} s later")
            times = {query: statistics.median(request_ms(node, query) for _ in range(ROUNDS)) for query in QUERIES}
            print(f"memory: {(anonymous_bytes(node.pid) - before) / MIB:.0f} MiB more than without history")
        disk_mib = sum(file.stat().st_blocks * 512 for file in (directory / "data/history").iterdir()) / MIB

    print(f"disk: {disk_mib:.0f} MiB (target: at most {DISK_MAX_MIB})")
    for query, median in times.items():
        print(f"{query}: {median:.1f} ms (target: under {CHART_MAX_MS})")
    if disk_mib > DISK_MAX_MIB or max(times.values()) >= CHART_MAX_MS:
        sys.exit("a target was missed")


if __name__ == "__main__":
    main()
