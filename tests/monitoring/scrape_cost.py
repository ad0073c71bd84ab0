"""Compares the series and the CPU time of `/metrics` with 100,000 tenants against release 0.3.0.

`make test-monitoring` runs it. It builds the release at the optimization level of today's development
build, unless its argument names such a binary.
It fails if a scrape takes over twice the CPU time, lists too many tenants, or too few of those
whose budget is low or exhausted.
"""

import re
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

from launcher import BINARY, Node, serve
from upgrade import build

TENANTS, BATCH, SCRAPES, LISTED_MAX = 100_000, 250, 21, 200
INTERVAL_S = 1.1
"""Longer than the time for which a node reuses its metrics."""


def populate(node: Node) -> None:
    """Charges each tenant more than the one before, which is the worst order for the ranking."""
    cap = {"kind": "rate", "algorithm": "fixed_window", "period": "month", "quota": TENANTS}
    node.ok("PUT", "/v1/templates/tenants", {"match": "tenant:*", "limits": {"cap": cap}})
    for first in range(0, TENANTS, BATCH):
        items = [{"resource": f"tenant:{n:05}", "load": n + 1} for n in range(first, first + BATCH)]
        results = node.ok("POST", "/v1/acquire:batch", {"items": items})["items"]
        node.ok("POST", "/v1/release:batch", {"items": [{"id": item["id"]} for item in results]})


def scrape(node: Node, after_s: float) -> tuple[str, float, float]:
    """Returns the metrics, the node's CPU time before it rendered them, and the time of the request."""
    time.sleep(after_s)
    now, text = time.monotonic(), node.ok("GET", "/metrics")
    return text, float(re.findall(r"^process_cpu_seconds_total (.*)", text, re.M)[0]), now


def measure(binary: Path) -> tuple[str, float]:
    """Returns the last metrics and the CPU time per scrape, without the node's background work."""
    with tempfile.TemporaryDirectory() as data, serve(binary, Path(data)) as node:
        populate(node)
        # Ended leases are retained for a minute.
        scrapes = [scrape(node, after_s) for after_s in [65] + [INTERVAL_S] * SCRAPES + [4] * 5]

    # Each interval has one scrape, so the difference between a long and a short one is background work.
    # The median and the minimum ignore an interval with a checkpoint.
    intervals = [(after[1] - before[1], after[2] - before[2]) for before, after in pairwise(scrapes)]
    (short_cpu, short_s), (long_cpu, long_s) = sorted(intervals[:SCRAPES])[SCRAPES // 2], min(intervals[SCRAPES:])
    background = max(0, (long_cpu - short_cpu) / (long_s - short_s))
    text, cost = scrapes[-1][0], short_cpu - background * short_s
    series = sum(not line.startswith("#") for line in text.splitlines())
    print(f"{binary}: {series} series, {cost:.3f} s of CPU per scrape ({short_cpu:.3f} s with background work)")
    assert f'ratequeue_template_instances{{template="tenants"}} {TENANTS}\n' in text
    return text, cost


def main() -> None:
    release = Path(sys.argv[1]) if sys.argv[1:] else build("1a4e3413", is_optimized=True)
    # Both run at once, so that other load on the machine affects them alike.
    with ThreadPoolExecutor() as pool:
        (_, old), (text, new) = pool.map(measure, [release, BINARY])
    listed = set(map(int, re.findall(r'resource="tenant:(\d+)"', text)))
    percents = [(tenant + 1) * 100 // TENANTS for tenant in listed]
    low, exhausted = sum(80 <= used < 99 for used in percents), sum(used >= 99 for used in percents)
    assert len(listed) <= LISTED_MAX and min(low, exhausted) >= 50, sorted(listed)
    assert 0 < new <= 2 * old


if __name__ == "__main__":
    main()
