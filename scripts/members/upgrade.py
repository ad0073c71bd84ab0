#!/usr/bin/env python3
"""Takes three nodes of the previous release to this one under load, back, and to the end.

    scripts/members/upgrade.py --from COMMIT [--binary target/debug/ratequeue]

Builds the earlier version first, unless target/upgrade has a binary named by the first 12 digits of its commit.

All nodes are upgraded one by one with the feature level held, rolled back, and upgraded again. Then the level rises, and
the earlier version must reject a data directory. If both versions have the same level, a node must instead still be able
to roll back. Finally the whole cluster restarts from its disks.

Every request must get a response, no lease may be lost, and the limit must hold. The usage must equal the grants that
the clients received, apart from requests whose outcome they could not know. Each version verifies a
directory before it starts on it, because the peers would hide a loss. Exits with 1 on a breach.

The mixed cluster also gets the traffic of tests/compat, and both versions must reach the same digest.
"""
from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

import checks
from load import QUOTA, Load
from launcher import GLOBAL, Failed as Breach, LocalCluster as Cluster, end_on_signals, eventually

ROOT = Path(__file__).resolve().parents[2]
REGION = "eu"
NODES = (1, 2, 3)
_RISE_MAX_S = 60.0
_TRAFFIC_S = 15
# What a process ends with when its folder is not for it.
_DATA = 78
# Short, so that every version writes checkpoints and purges its log under load.
_FLAGS = ["--checkpoint-interval", "1s"]
_LIMITS = {"slots": {"kind": "concurrency", "quota": QUOTA},
           "total": {"kind": "rate", "quota": 1_000_000, "window_ms": 3_600_000, "cost": "one"}}


def build(commit: str) -> Path:
    """The program of a commit. Its libraries are those of every other build, as far as they are the same."""
    git = ["git", "-C", str(ROOT)]
    name = subprocess.run([*git, "rev-parse", "--short=12", f"{commit}^{{commit}}"], check=True, capture_output=True,
                          text=True).stdout.strip()
    program, tree = ROOT / "target" / "upgrade" / name, ROOT / "target" / "upgrade" / "tree"
    if program.exists():
        return program
    print(f"upgrade: building {name}", flush=True)
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.run([*git, "archive", name], check=True, capture_output=True).stdout
    # -m: with the commit's own file times, cargo could take an earlier build of another commit for fresh.
    subprocess.run(["tar", "-x", "-m", "-C", str(tree)], input=archive, check=True)
    target = ROOT / "target" / "upgrade" / "build"
    cargo = [os.environ.get("CARGO", "cargo"), "build", "--locked", "--bin", "ratequeue", "--target-dir", str(target)]
    subprocess.run(cargo, cwd=tree, check=True, env={**os.environ, "CARGO_PROFILE_DEV_DEBUG": "false"})
    shutil.copy2(target / "debug" / "ratequeue", program)
    return program


class Run:
    def __init__(self, cluster: Cluster, old: Path, new: Path) -> None:
        self.load = Load(cluster, 1)
        self._cluster, self._old, self._new = cluster, old, new
        self._leases: checks.Leases = {}
        self._begun = time.monotonic()

    def all(self) -> None:
        cluster = self._cluster
        cluster.versions = dict.fromkeys(NODES, self._old)
        cluster.flags = dict.fromkeys(NODES, _FLAGS)
        cluster.describe(REGION, *NODES)
        cluster.start(*NODES)
        code, text = cluster.command("init").wait()
        if code != 0:
            raise Breach(f"`cluster init` has ended with {code}: {text}")
        self._leases = checks.hold(cluster, [REGION, GLOBAL])
        for placement in (REGION, GLOBAL):
            checks.create(cluster, 1, f"load-{placement}", placement, _LIMITS)
            self.load.add(placement)
        eventually("both groups have one feature level", lambda: len(set(self._levels().values())) == 1, _RISE_MAX_S)
        self.load.goes_on(REGION, GLOBAL)
        levels = self._levels()

        self._take(self._new, 1, 2)
        self._compare_replicas()
        cluster.flags[3] = [*_FLAGS, "--feature-level-max", str(levels[GLOBAL])]
        self._take(self._new, 3)
        if self._levels() != levels:
            raise Breach(f"the feature levels were {levels}, and are {self._levels()} although a node holds them")
        cluster.flags[3] = _FLAGS
        self._take(self._old, 3, 2, 1)
        self._take(self._new, *NODES)

        known = self._known()
        eventually(f"the feature levels rise to {known}", lambda: set(self._levels().values()) == {known}, _RISE_MAX_S)
        self.load.goes_on(REGION, GLOBAL)
        self._compare_replicas()
        if set(levels.values()) != {known}:
            self._is_refused(3)
        else:
            self._take(self._old, 3)
            self._compare_replicas(has_traffic=False)
            self._take(self._new, 3)
        self._restart_all()
        self.load.stop()
        if self.load.breaches:
            raise Breach("; ".join(self.load.breaches[:3]))
        checks.is_held(cluster, self._leases)
        self._check_usage()
        self._run_old_cli()

    def _compare_replicas(self, has_traffic: bool = True) -> None:
        """Nodes 1 and 3 have the same state, after traffic with paces, lanes and budgets."""
        if has_traffic:
            url = f"http://{self._cluster.place(1)}"
            if subprocess.run([sys.executable, "-B", ROOT / "tests/compat/traffic.py", url, str(_TRAFFIC_S)]).returncode:
                raise Breach("the traffic of tests/compat failed")
        digests: dict[int, dict[int, str]] = {1: {}, 3: {}}

        def common_entries() -> set[int]:
            for node, view in self._cluster.views(digests).items():
                digests[node][view["groups"][REGION]["applied_index"]] = view["groups"][REGION]["digest"]
            return digests[1].keys() & digests[3].keys()

        eventually("nodes 1 and 3 report the same entry", lambda: bool(common_entries()), _RISE_MAX_S)
        index = max(common_entries())
        if digests[1][index] != digests[3][index]:
            raise Breach(f"nodes 1 and 3 have different states at entry {index}")
        print(f"nodes 1 and 3 have the same state at entry {index}", flush=True)

    def _restart_all(self) -> None:
        """Kills all nodes at once, so that each starts from its own disk."""
        for node in NODES:
            self._cluster.kill(node)
        for node in NODES:
            self._verify(self._new, node)
        self._cluster.start(*NODES)
        checks.is_settled(self._cluster)
        self.load.goes_on(REGION, GLOBAL)

    def _verify(self, version: Path, node: int) -> None:
        done = subprocess.run([version, "verify", "--data", self._cluster.folder / f"node-{node}"], capture_output=True,
                              text=True, timeout=60)
        if done.returncode != 0:
            raise Breach(f"`{version.name} verify` of node {node} exited with {done.returncode}: {done.stdout}{done.stderr}")

    def _check_usage(self) -> None:
        """Every grant that a client received is charged once, and nothing else is."""
        for placement, granted in self.load.granted.items():
            _, stats = self._cluster.get(1, f"/v1/resources/load-{placement}/stats")
            used, unknown = stats["limits"]["total"]["used"], self.load.unknown[placement]
            ledger = f"load-{placement}: {granted} grants, {unknown} unknown outcomes, {used} charged"
            print(ledger, flush=True)
            if not granted <= used <= granted + unknown:
                raise Breach(ledger)

    def _run_old_cli(self) -> None:
        """The CLI of the earlier version works against the upgraded cluster."""
        name = f"load-{REGION}"
        for command in (["resource", "list"], ["resource", "get", name], ["stats"], ["lease", "list", name],
                        ["cluster", "status"], ["acquire", name, "--wait", "30s", "--", "true"]):
            done = subprocess.run([self._old, *command], env={**os.environ, "RATEQUEUE_URL": f"http://{self._cluster.place(1)}"},
                                  capture_output=True, text=True, timeout=60)
            if done.returncode != 0:
                raise Breach(f"the earlier `{' '.join(command)}` exited with {done.returncode}: {done.stderr}")

    def _take(self, version: Path, *nodes: int, stops: bool = True) -> None:
        for node in nodes:
            if stops:
                self._cluster.stop(node)
            self._verify(version, node)
            self._cluster.versions[node] = version
            self._cluster.start(node)
            checks.is_settled(self._cluster)
            self.load.goes_on(REGION, GLOBAL)
            checks.is_held(self._cluster, self._leases)
            print(f"{time.monotonic() - self._begun:6.1f} s node {node} runs {version.name}, feature levels {self._levels()}, "
                  f"{sum(self.load.granted.values())} grants", flush=True)

    def _levels(self) -> dict[str, int]:
        return {name: group["feature_level"] for name, group in self._cluster.views([2])[2]["groups"].items()}

    def _known(self) -> int:
        """The level that the new version can follow."""
        _, nodes = self._cluster.get(1, "/v1/cluster/nodes")
        return int(nodes["items"][0]["report"]["feature_level_max"])

    def _is_refused(self, node: int) -> None:
        """A node that goes back too late says so, and changes nothing."""
        self._cluster.kill(node)
        self._cluster.versions[node] = self._old
        try:
            self._cluster.start(node)
        except Breach as ended:
            if f"with {_DATA}" not in str(ended):
                raise
        else:
            raise Breach(f"node {node} went back to a version that does not know the feature level")
        self._take(self._new, node, stops=False)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--from", dest="commit", required=True, metavar="COMMIT", help="the earlier version: a tag or a commit")
    parser.add_argument("--binary", type=Path, default=ROOT / "target" / "debug" / "ratequeue", help="this version")
    wish = parser.parse_args()
    end_on_signals()
    if not os.access(wish.binary, os.X_OK):
        print(f"upgrade.py: {wish.binary} is not a program: run cargo build, or give --binary", file=sys.stderr)
        return 2
    old = build(wish.commit)
    breach = ""
    with tempfile.TemporaryDirectory(prefix="ratequeue-upgrade-") as folder, Cluster(wish.binary.resolve(), Path(folder)) as cluster:
        run = Run(cluster, old, wish.binary.resolve())
        try:
            run.all()
        except Breach as found:
            breach = str(found)
    if breach:
        print(f"\nBREACH {breach}")
    print(f"upgrade: {sum(run.load.granted.values())} grants, {'a breach' if breach else 'no breach'}")
    return 1 if breach else 0


if __name__ == "__main__":
    sys.exit(main())
