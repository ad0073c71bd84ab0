#!/usr/bin/env python3
"""Takes three nodes of an earlier version to this one under load, back, and to the end.

    scripts/members/upgrade.py --from COMMIT [--binary target/debug/ratequeue]

Builds the earlier version first, in target/upgrade. Nodes are upgraded one by one; before the last one they go back, as a
person does who does not like what he sees, and then all the way. Every call has to be answered by somebody, no lease may
be lost, and never may more be held than the limit admits. At the end the feature level rises, and a node with the earlier
version is refused if it does not know that level. It ends with 1 on a breach.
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

import checks
from load import QUOTA, Load
from nodes import GLOBAL, Breach, Cluster, end_on_signals, eventually

ROOT = Path(__file__).resolve().parents[2]
REGION = "eu"
NODES = (1, 2, 3)
_RISE_MAX_S = 60.0
# What a process ends with when its folder is not for it.
_DATA = 78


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
        cluster.describe(REGION, *NODES)
        cluster.start(*NODES)
        code, text = cluster.command("init").wait()
        if code != 0:
            raise Breach(f"`cluster init` has ended with {code}: {text}")
        self._leases = checks.hold(cluster, [REGION, GLOBAL])
        for placement in (REGION, GLOBAL):
            checks.create(cluster, 1, f"load-{placement}", placement, {"slots": {"kind": "concurrency", "quota": QUOTA}})
            self.load.add(placement)
        levels = self._levels()

        self._take(self._new, 1, 2)
        if self._levels() != levels:
            raise Breach(f"the feature levels were {levels}, and are {self._levels()} while a node is of before")
        self._take(self._old, 2, 1)
        self._take(self._new, *NODES)

        known = self._known()
        eventually(f"the feature levels rise to {known}", lambda: set(self._levels().values()) == {known}, _RISE_MAX_S)
        self.load.goes_on(REGION, GLOBAL)
        if set(levels.values()) != {known}:
            self._is_refused(3)
        self.load.stop()
        checks.is_held(cluster, self._leases)
        self._run_old_cli()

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
        self._cluster.stop(node)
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
