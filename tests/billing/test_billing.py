"""A seeded run that compares RateQueue's bill with the mock provider's ledger, however the requests end.

Four workers use the real SDKs: blocking Python, asyncio, TypeScript, and a program behind the proxy. Each request has
its own lane and names its tenant in the metadata. The usage rows therefore show what every request cost, and a
request that is billed too much cannot hide another that is billed too little.

    endings.py      the resources, and the endings that a request can draw
    ledger.py       the mock provider, which plays each ending and records what it served
    instructions.py what a worker is told, and reports
    workers.py      the worker processes: python_worker.py and sdk/typescript/test/billing-worker.ts
    cluster_api.py  the test's own requests to the cluster
    rounds.py       one round of requests for each fault
    partitions.py   the rounds of a pool across regions, which need root
    charges.py      the charges that docs/costs.md allows for the ledger's entries

A seed fixes the requests and the faults, but not their timing. `make billing SEED=7 SEEDS=1` repeats one.
Half of the seeds release in the background (2, 3, 6, 7, ...), and all do with RATEQUEUE_BACKGROUND_RELEASE=1.
"""

import asyncio
import math
import os
import random
import subprocess
from collections import Counter
from pathlib import Path

import pytest
from availability.overload.slowdown import Slowdown
from endings import ENDINGS, POOL, Workload
from launcher.namespaced import across_regions
from ledger import Provider
from partitions import PARTITIONS, POOL_WORKERS, PartitionedRun
from ratequeue.testing import find_binary
from rounds import DEATHS, FAULTS, Run
from workers import WORKERS, Setup

from cluster import Cluster

FIRST_SEED = int(os.environ.get("RATEQUEUE_BILLING_SEED", 1))
SEEDS = int(os.environ.get("RATEQUEUE_BILLING_SEEDS", 20))


class SlowedCluster(Cluster):
    """A cluster whose request threads a surge can slow down. Otherwise they run at full speed."""

    def __init__(self, directory, slowdown):
        super().__init__(directory)
        self._variables = {node: slowdown.add_node() for node in self.urls}

    def spawn(self, node):
        super().spawn(node, env=self._variables[node])


def test_short(script, tmp_path):
    check(0, ["leader", "SIGTERM", "outage", "SIGKILL"], script, tmp_path)


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_long(seed, script, tmp_path):
    # A run ends with a signal, which saves one start of the workers.
    last = DEATHS[seed % 2]
    others = [fault for fault in random.Random(seed).sample(FAULTS, len(FAULTS)) if fault != last]
    check(seed, [*others, last], script, tmp_path)


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + math.ceil(SEEDS / 2)))
def test_long_across_regions(seed, script, tmp_path):
    faults = random.Random(seed).sample(PARTITIONS, len(PARTITIONS))
    with across_regions(Path(find_binary()), regions=3, nodes=1, rtt_ms=120) as cluster:
        cluster.urls = {node: cluster.client(node).url for node in cluster.addresses}
        cluster.url = cluster.urls[1]
        requests = play_rounds(PartitionedRun, seed, faults, cluster, None, script, tmp_path)
    used = {(each.worker, attempt.resource) for each in requests for attempt in each.attempts}
    assert used >= {(worker, name) for worker in POOL_WORKERS for name in POOL}
    assert any(each.outcome == "cancelled" and not each.attempts for each in requests)


def check(seed, faults, script, directory):
    slowdown = Slowdown(directory)
    with SlowedCluster(directory, slowdown) as cluster:
        cluster.start()
        check_coverage(play_rounds(Run, seed, faults, cluster, slowdown, script, directory))
    subprocess.run([find_binary(), "verify-log", "--data", cluster.data_of(1)], check=True, stdout=subprocess.DEVNULL)


def play_rounds(make_run, seed, faults, cluster, slowdown, script, directory):
    """Fails if the bill has a violation, and otherwise returns the requests."""
    workload = Workload(seed)
    in_background = seed % 4 >= 2 or os.environ.get("RATEQUEUE_BACKGROUND_RELEASE") == "1"

    async def play():
        provider = Provider(workload.requests)
        server = await asyncio.start_server(provider.serve, "127.0.0.1", 0, backlog=1024)
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        setup = Setup(directory, script, url, cluster.url, in_background)
        run = make_run(seed, cluster, slowdown, workload, provider, setup)
        try:
            await run.play(faults)
        finally:
            server.close()
            print_violations(run.violations, directory)
        return run

    run = asyncio.run(play())
    print(f"seed {seed}, background release {in_background}: {figures(workload.requests.values(), run.rows)}")
    if run.violations:
        pytest.fail(f"seed {seed} has {len(run.violations)} violations; the logs are in {directory}", pytrace=False)
    return workload.requests.values()


def check_coverage(requests):
    """Fails if a worker passed only because it did not play an ending."""
    played = {(each.worker, each.ending) for each in requests if len(each.attempts) == len(each.replies)}
    assert played >= {(worker, ending) for worker in WORKERS for ending in ENDINGS} - {("proxy", "failed over")}
    for outcome in ("cancelled", "died"):
        for sent in (True, False):
            found = {each.worker for each in requests if each.outcome == outcome and bool(each.attempts) == sent}
            assert found == set(WORKERS), (outcome, sent)


def print_violations(violations, directory):
    """Prints one example of each kind, and writes all of them to a file."""
    (directory / "violations.txt").write_text("\n".join(violations))
    kinds = {}
    for violation in sorted(violations):
        kinds.setdefault(violation.partition(":")[0], []).append(violation)
    for examples in kinds.values():
        print(f"{len(examples)} x {examples[0]}")


def figures(requests, rows):
    total = sum((row for lane in rows.values() for row in lane.values()), Counter())
    unsent = [each for each in requests if not each.attempts]
    return {
        "requests": len(requests),
        "attempts": sum(len(each.attempts) for each in requests),
        "unsent": len(unsent),
        "unsent_but_billed": sum(each.call.lane in rows for each in unsent),
        "logged_as_lost": sum(each.parked and each.fault == "SIGTERM" and each.may_lose_report for each in requests),
        **total,
    }
