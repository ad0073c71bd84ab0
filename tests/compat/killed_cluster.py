#!/usr/bin/env python3
"""Records a killed three-node cluster of a release in tests/compat/releases/NAME.cluster.tar.gz.

    tests/compat/killed_cluster.py NAME BINARY [VERIFIER]

record.py does this for a new release. VERIFIER computes the digests, for a binary that cannot print them. With a
NAME that ends in `-regions`, each node has its own region.
"""

from __future__ import annotations

import fcntl
import json
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

import replay
import state
from launcher import GLOBAL, Client, LocalCluster, eventually
from recorded import write_archive

REGION = "eu"
NODES = (1, 2, 3)
LEVEL_BUDGETS = 5
USAGE_DAYS = 400


@contextmanager
def host_of(level: int) -> Iterator[str]:
    """Waits until no other process uses the address of a release's cluster, which is part of its nodes' data."""
    host = f"127.255.0.{level}"
    with Path(tempfile.gettempdir(), f"ratequeue-{host}.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield host


def levels(cluster: LocalCluster) -> set[int]:
    views = cluster.views(cluster.running()).values()
    return {group["feature_level"] for view in views for group in view["groups"].values()}


def describe(cluster: LocalCluster, name: str) -> None:
    regions = (REGION, "us", "ap") if name.endswith("-regions") else (REGION,) * len(NODES)
    for node, region in zip(NODES, regions, strict=True):
        cluster.describe(region, node)


def start(cluster: LocalCluster, *nodes: int) -> None:
    cluster.start(*nodes)
    cluster.wait_for("/readyz", nodes)
    eventually("the global group has a leader", lambda: cluster.leader(GLOBAL) is not None)


def populate(node: Client, stage: str, level: int) -> None:
    state.populate(node, {f"regional-{stage}": REGION, f"global-{stage}": GLOBAL})
    if level < LEVEL_BUDGETS:
        return
    cap = {"kind": "rate", "quota": 10**9, "window_ms": 31 * state.DAY_MS, "cost": "spend"}
    node.ok("PUT", f"/v1/resources/budget-{stage}", {"placement": REGION, "limits": {"cap": cap}})
    billing = {"prices": {"load": 10**9}, "budgets": [f"budget-{stage}"], "usage_days": USAGE_DAYS}
    slots = {"slots": {"kind": "concurrency", "quota": 1}}
    node.ok("PUT", f"/v1/resources/priced-{stage}", {"placement": REGION, "limits": slots, **billing})
    for load in (3, 40):
        lease = node.ok("POST", f"/v1/resources/priced-{stage}/acquire", {"load": load, "lane": "acme"})
        node.ok("POST", f"/v1/leases/{lease['id']}/release", {"used": load})


def read(node: Client) -> dict[str, Any]:
    """The definitions, the usage and the held leases. Waiters lapse while nobody polls for them."""
    resources = state.read(node, with_keys=False)
    return {name: {part: it[part] for part in ("resource", "used", "held")} for name, it in resources.items()}


def record(name: str, binary: Path, verifier: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        with LocalCluster(binary, Path(scratch)) as probe:
            probe.describe(REGION, 1)
            probe.start(1)
            status, nodes = probe.get(1, "/v1/cluster/nodes")
            # The first release has no such route, and only the first level.
            level = nodes["items"][0]["report"]["feature_level_max"] if status == 200 else 1

        out = Path(scratch, "cluster")
        out.mkdir()
        with host_of(level) as host, LocalCluster(binary, out, host) as cluster:
            describe(cluster, name)
            cluster.start(*NODES)
            code, text = cluster.command("init").wait()
            assert code == 0, text
            eventually("the level has risen", lambda: levels(cluster) == {level})
            node = cluster.client(1)
            populate(node, "checkpoint", level)
            # A clean stop writes a checkpoint.
            for each in NODES:
                cluster.stop(each)
            start(cluster, *NODES)
            populate(node, "log", level)
            rows = node.ok("GET", "/v1/usage")["items"] if level >= LEVEL_BUDGETS else []
            facts: dict[str, Any] = {
                "level": level,
                "state": read(node),
                "daily_usage": rows,
                "recorded_at": time.time(),
            }

        facts["digests"] = {}
        for each in NODES:
            copy = shutil.copytree(cluster.data_of(each), Path(scratch, f"copy-{each}"))
            facts["digests"][each] = replay.digests(verifier, copy)
            cluster.log_of(each).unlink()
        (out / "facts.json").write_text(json.dumps(facts, indent=1))
        write_archive(f"{name}.cluster", {path.name: path for path in sorted(out.iterdir())})


if __name__ == "__main__":
    record(sys.argv[1], Path(sys.argv[2]).resolve(), Path(sys.argv[-1]).resolve())
