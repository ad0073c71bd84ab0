#!/usr/bin/env python3
"""Records the data, a cluster and the public surface of a release in tests/compat/releases/.

    tests/compat/record.py NAME BINARY SOURCE_TREE

Run it once per release, with the binary and the source tree of that release, and commit the result.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

import definitions
import features
import killed_cluster
import replay
import restores
import saved_series
import state
import surface
import traffic
from launcher import LocalCluster, Node, run, serve
from recorded import write_archive

# Before and after the checkpoint. The longest windows last a minute, and a node saves its history once a minute.
TRAFFIC_S = (10, 75)
# Ample time for a node to load its history, which it does in the background.
HISTORY_LOAD_S = 3


def create_keys(node: Node, admin: str, revoked: str) -> dict[str, str]:
    secrets = {}
    for name, actions in {admin: ["acquire", "read", "resources", "cluster"], revoked: ["read"]}.items():
        key = node.ok("POST", "/v1/keys", {"name": name, "scopes": [{"action": action} for action in actions]})
        secrets[name] = key["key"]
    node.ok("DELETE", f"/v1/keys/{key['id']}")
    return secrets


def record_data(binary: Path, out: Path) -> dict[str, Any]:
    """Writes a data directory with a checkpoint and a log behind it, and a backup."""
    data = out / "data"
    with tempfile.TemporaryDirectory() as scratch:
        with serve(binary, data) as node:
            state.populate(node)
            secrets = create_keys(node, "admin", "revoked")
            features.populate(binary, node, "checkpoint")
            # A backup makes the node write a checkpoint. So would a clean stop, but that returns the blocks first.
            run(binary, "backup", "--url", node.url, "--to", Path(scratch, "discarded")).check_returncode()

            state.populate(node, {"in-the-log": "local"})
            secrets |= create_keys(node, "admin-in-the-log", "revoked-in-the-log")
            features.populate(binary, node, "log")
            time.sleep(1.5)
            copies = [features.Resources(node, place) for place in features.PLACES]
            for resources in copies:
                features.renew(resources)
            resets_in_ms = features.Resources(node, "log").stats("calendar")["resets_in_ms"]["month"]
            facts = {
                "state": state.read(node, with_keys=True),
                "features": features.read(node),
                "month_ends_at": time.time() + resets_in_ms / 1000,
                "recorded_at": time.time(),
                "daily_usage": node.ok("GET", "/v1/usage")["items"],
                "monthly_usage": node.ok("GET", "/v1/usage?period=month")["items"],
                "secrets": secrets,
                "metrics": sorted(set(surface.metrics(node.ok("GET", "/metrics")))),
            }
            if not all(each.stats("fast").get("blocks") and "paused" in each.stats("backoff") for each in copies):
                raise TimeoutError("a block or a pause ended during the recording: try again on an idle machine")
        # From a copy, to keep the log behind the checkpoint.
        with serve(binary, shutil.copytree(data, Path(scratch, "data"))) as node:
            run(binary, "backup", "--url", node.url, "--to", out / "backup").check_returncode()
    return facts


def record_traffic(binary: Path, data: Path) -> None:
    """Writes a second data directory, whose long log would slow down the tests of the first."""
    with tempfile.TemporaryDirectory() as scratch, serve(binary, data) as node:
        features.wait_for_highest_level(node)
        traffic.send(node, TRAFFIC_S[0])
        run(binary, "backup", "--url", node.url, "--to", Path(scratch, "discarded")).check_returncode()
        traffic.send(node, TRAFFIC_S[1])


def record_history(binary: Path, data: Path) -> None:
    """Saves the time series that the release itself reads from the `history/` of a node that has just stopped."""
    stopped_at, ranges = int(time.time()) + 1, {}
    for range_, complete_after_s in saved_series.RANGES.items():
        with saved_series.serve_at(binary, data, stopped_at + complete_after_s) as node:
            time.sleep(HISTORY_LOAD_S)
            ranges[range_] = saved_series.read(node, range_, stopped_at)
    data.with_suffix(".history.json").write_text(json.dumps({"stopped_at": stopped_at, "ranges": ranges}))


def record_removals(binary: Path, data: Path) -> list[list[str]]:
    """Writes the data directory of a node whose cluster has closed two regions, and returns the node's warnings."""
    with tempfile.TemporaryDirectory() as scratch, LocalCluster(binary, Path(scratch)) as cluster:
        features.remove_regions(cluster)
        warnings = features.removal_warnings(cluster.client(1))
        cluster.kill(1)
        shutil.copytree(cluster.data_of(1), data)
    return warnings


def record_restores(binary: Path, data: Path, partial_backup: Path) -> list[list[str]]:
    """Writes the data directory of a node whose cluster has restored a region, and returns the node's warnings."""
    with tempfile.TemporaryDirectory() as scratch, LocalCluster(binary, Path(scratch)) as cluster:
        restores.restore_region(cluster, partial_backup)
        warnings = restores.warnings(cluster.client(1))
        cluster.kill(1)
        shutil.copytree(cluster.data_of(1), data)
    return warnings


def record_whole_restore(binary: Path, backup: Path, data: Path) -> None:
    """Writes the data directory of a cluster that was restored from a backup, and has recorded its gap."""
    run(binary, "restore", "--from", backup, "--data", data).check_returncode()
    with serve(binary, data):
        features.until(lambda: not (data / "lost-days.json").exists())


def record_definitions(binary: Path, data: Path) -> None:
    """Writes a data directory with definitions, and saves how the release decides requests on a copy of it."""
    with tempfile.TemporaryDirectory() as scratch:
        with serve(binary, data) as node:
            features.wait_for_highest_level(node)
            definitions.populate(node, "checkpoint")
            run(binary, "backup", "--url", node.url, "--to", Path(scratch, "discarded")).check_returncode()
            definitions.populate(node, "log")
        with serve(binary, shutil.copytree(data, Path(scratch, "data"))) as node:
            level = node.ok("GET", "/v1/cluster")["groups"]["local"]["feature_level"]
            result = {"level": level, "definitions": definitions.read(node), "outcomes": definitions.decide(node)}
    data.with_suffix(".outcomes.json").write_text(json.dumps(result))


def record_replay(binary: Path, data: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(data, Path(scratch, "data"))
        result = {"digests": replay.digests(binary, copy), "decisions": replay.decisions(binary, copy)}
    data.with_suffix(".replay.json").write_text(json.dumps(result))


def main() -> None:
    name, binary, tree = sys.argv[1], Path(sys.argv[2]).resolve(), Path(sys.argv[3])
    document = json.loads(run(binary, "openapi").stdout)
    page = (tree / "docs/reference/metrics.md").read_text()
    with tempfile.TemporaryDirectory() as directory:
        out = Path(directory)
        facts = record_data(binary, out)
        record_traffic(binary, out / "traffic")
        record_history(binary, out / "traffic")
        facts["removal_warnings"] = record_removals(binary, out / "removals")
        facts["restore_warnings"] = record_restores(binary, out / "restores", out / "partial-backup")
        record_whole_restore(binary, out / "backup", out / "restored")
        record_definitions(binary, out / "definitions")
        for data in ("data", "traffic", "removals", "restores", "restored", "definitions"):
            record_replay(binary, out / data)
        facts["cli"] = sorted(set(surface.cli(binary)))
        facts["documented_metrics"] = sorted(surface.documented_metrics(page))
        (out / "facts.json").write_text(json.dumps(facts, indent=1))
        (out / "openapi.json").write_text(json.dumps(document))
        write_archive(name, {path.name: path for path in sorted(out.iterdir())})
    killed_cluster.record(name, binary, binary)


if __name__ == "__main__":
    main()
