"""Prints the disk and memory that a node needs for a number of tenants, once their rows have stopped growing.

Each tenant has a monthly budget, and uses one resource with prices once a month.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
from datetime import timedelta
from pathlib import Path

from aged_node import MIB, AgedNode, disk_bytes
from population import define, use_once

MONTHS = 16
# A checkpoint of over a million rows can take more than a minute on a busy machine.
CHECKPOINT_TIMEOUT_S = 400


def measure(node: AgedNode, tenants: int) -> None:
    define(node.api)
    peaks = [0, 0, 0]
    for _ in range(MONTHS):
        node.skip((node.now() + timedelta(days=31)).replace(day=10, hour=2) - node.now())
        node.checkpoint(CHECKPOINT_TIMEOUT_S)
        use_once(node.api, tenants)
        rows = node.checkpoint(CHECKPOINT_TIMEOUT_S)['ratequeue_usage_monthly_rows{group="local"}']
        sizes = node.memory_bytes(), disk_bytes(node.data / "state"), disk_bytes(node.data)
        peaks = [max(peak, size // MIB) for peak, size in zip(peaks, sizes, strict=True)]
    print(f"{tenants} tenants, {rows:.0f} monthly rows. Peak MiB of memory, state/ and the data directory: {peaks}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tenants", type=int, nargs="+")
    for count in parser.parse_args().tenants:
        with tempfile.TemporaryDirectory() as directory, contextlib.closing(AgedNode(Path(directory))) as aged:
            measure(aged, count)
