#!/usr/bin/env python3
"""Follow the upgrade guide from release 66656ad, which has no TLS, no API keys and no backups.

Three nodes listen on every interface of a private network namespace, so this needs root. Under
load, they are backed up, upgraded, rolled back and upgraded again. The script then checks old
programs and data, enables API keys and TLS, and finally returns to the old release from the backup.
It exits with 1 on a breach.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

import checks
from launcher import GLOBAL, Failed, LocalCluster, clean_environment, end_on_signals, eventually
from load import QUOTA, Load
from upgrade import NODES, REGION, ROOT, build

# From the range that RFC 2544 reserves for tests. It exists only in the namespace.
HOST = "198.18.0.1"
CLONE_NEWNET = 0x40000000
COMPATIBLE = ["--insecure", "--auth=off"]
HOLD_LEVEL = ["--feature-level-max", "1"]
TIMEOUT_S = 120
LIMITS_FILE = '[resources.applied.limits.slots]\nkind = "concurrency"\nquota = {quota}\n'


def expect(condition: object, what: str) -> None:
    if not condition:
        raise Failed(f"expected: {what}")


class Upgrade:
    def __init__(self, cluster: LocalCluster, old: Path, new: Path) -> None:
        self.cluster, self.old, self.new = cluster, old, new
        self.load = Load(cluster, 1)
        self.leases: checks.Leases = {}
        self.backup = cluster.folder / "before.rqb"
        self.file = ["--cluster", str(cluster.file)]
        self.environment = {"RATEQUEUE_URL": f"http://{cluster.place(1)}"}

    def run(self) -> None:
        for step in (
            self.start_old_cluster,
            self.back_up,
            self.upgrade_two_nodes_and_roll_back,
            self.upgrade_all_nodes_and_roll_back,
            self.finish_upgrade,
            self.use_old_programs,
            self.use_the_reserved_name,
            self.enable_keys_and_tls,
            self.roll_back_from_the_backup,
        ):
            print(step.__name__.replace("_", " "), flush=True)
            step()

    def start_old_cluster(self) -> None:
        self.cluster.describe(REGION, *NODES)
        for node in NODES:
            self.configure(node, self.old)
        self.cluster.start(*NODES)
        self.cli(self.old, "cluster", "init", *self.file)
        self.leases = checks.hold(self.cluster, [REGION, GLOBAL])
        for placement in (REGION, GLOBAL):
            slots = {"slots": {"kind": "concurrency", "quota": QUOTA}}
            checks.create(self.cluster, 1, f"load-{placement}", placement, slots)
            self.load.add(placement)
        rate = {"kind": "rate", "quota": 100, "window_ms": 60_000}
        checks.create(self.cluster, 1, "dimension", REGION, {"q": {**rate, "cost": "queue"}})
        checks.create(self.cluster, 1, "limit", REGION, {"queue": rate, "other": rate})
        self.apply(1)
        self.apply(2)

    def back_up(self) -> None:
        self.cli(self.new, "backup", "--to", self.backup, code=1, prints="--data")
        self.cluster.stop(3)
        self.cli(self.new, "backup", "--data", self.cluster.data_of(3), "--to", self.backup)
        self.cli(self.new, "verify", "--backup", self.backup)
        self.resume(3, self.old)

    def upgrade_two_nodes_and_roll_back(self) -> None:
        self.cluster.stop(1)
        self.fails_to_start(1, self.new, 2, "--insecure")
        self.resume(1, self.new, *COMPATIBLE)
        self.restart(2, self.new, *COMPATIBLE)
        expect(self.levels() == {1}, "the level stays while a node runs the old release")
        self.cli(self.new, "key", "create", "early", "--admin", code=1, prints="feature-not-enabled")
        self.cli(self.new, "doctor", *self.file, prints="an earlier version on [3]")
        self.compare_digests()
        for node in (2, 1):
            self.restart(node, self.old)

    def upgrade_all_nodes_and_roll_back(self) -> None:
        self.restart(1, self.new, *COMPATIBLE, *HOLD_LEVEL)
        for node in (2, 3):
            self.restart(node, self.new, *COMPATIBLE)
        expect(self.levels() == {1}, "--feature-level-max holds the level")
        for node in (3, 2, 1):
            self.restart(node, self.old)

    def finish_upgrade(self) -> None:
        for node in NODES:
            self.restart(node, self.new, *COMPATIBLE)
        _, nodes = self.cluster.get(1, "/v1/cluster/nodes")
        highest = nodes["items"][0]["report"]["feature_level_max"]
        eventually("the level rises", lambda: self.levels() == {highest}, TIMEOUT_S)
        self.cluster.stop(3)
        identity = json.loads((self.cluster.data_of(3) / "identity.json").read_text())["identity"]
        self.fails_to_start(3, self.old, 78, f"has format {identity['format']}")
        self.resume(3, self.new, *COMPATIBLE)
        self.load.stop()
        expect(not self.load.breaches, f"no breach under load: {self.load.breaches[:3]}")

    def use_old_programs(self) -> None:
        # The guide says to replace the CLI, because it rejects the fields that resources have gained.
        self.cli(self.old, "resource", "list", code=1, prints="unknown field")
        self.cli(self.old, "cluster", "status", *self.file)
        self.cli(self.old, "acquire", "applied", "--", "true")
        self.cli(self.old, "resource", "delete", "applied")

    def use_the_reserved_name(self) -> None:
        for method, path, body in (
            ("POST", "dimension/acquire", {"load": {"queue": 1}}),
            ("POST", "limit/acquire", {}),
            ("PATCH", "limit", {"limits": {"queue": {"quota": 5}}}),
            ("PATCH", "limit", {"limits": {"queue": None}}),
        ):
            status, response = self.cluster.call(1, method, f"/v1/resources/{path}", body)
            expect(status == 200, f"{method} {path} with {body} succeeds, not {status} {response}")

    def enable_keys_and_tls(self) -> None:
        created = re.search(r"rq_\w+", self.cli(self.new, "key", "create", "operator", "--admin"))
        if not created:
            raise Failed("`key create` printed no key")
        self.environment["RATEQUEUE_API_KEY"] = created[0]
        self.restart_all("--insecure")
        expect(self.cluster.get(1, "/v1/resources")[0] == 401, "a request needs a key")

        certs = self.cluster.folder / "certs"
        for kind in ("ca", "node"):
            self.cli(self.new, "cert", kind, *self.file, "--dir", certs)
        self.restart_all("--certs", str(certs), "--insecure")
        self.environment["RATEQUEUE_CA"] = str(certs / "ca.crt")
        self.environment["RATEQUEUE_URL"] = f"https://{self.cluster.place(1)}"
        self.restart_all("--certs", str(certs))
        expect(self.cluster.get(1, "/v1/resources")[0] == 400, "a request needs TLS")
        for placement, lease in self.leases.items():
            self.cli(self.new, "lease", "list", f"kept-{placement}", prints=lease)

    def roll_back_from_the_backup(self) -> None:
        self.environment = {"RATEQUEUE_URL": f"http://{self.cluster.place(1)}"}
        for node in NODES:
            self.cluster.stop(node)
            shutil.rmtree(self.cluster.data_of(node))
            this_node = [*self.file, "--id", str(node), "--data", str(self.cluster.data_of(node))]
            self.cli(self.new, "restore", "--from", self.backup, *this_node)
            self.configure(node, self.new, *COMPATIBLE, *HOLD_LEVEL)
        self.cluster.start(*NODES)
        self.cli(self.new, "cluster", "init", *self.file)
        for node in NODES:
            self.cluster.stop(node)
            self.configure(node, self.old)
            self.cluster.start(node)
            self.wait_until_healthy()
        checks.is_held(self.cluster, self.leases)
        checks.is_at_work(self.cluster)

    def configure(self, node: int, binary: Path, *flags: str) -> None:
        """Set the command of a node's next start."""
        listen = [f"--http=0.0.0.0:{10_000 + node}", f"--peer=0.0.0.0:{20_000 + node}"]
        self.cluster.versions[node] = binary
        self.cluster.flags[node] = [*listen, *flags]

    def resume(self, node: int, binary: Path, *flags: str) -> None:
        """Start a stopped node, and check that no lease is lost and the load is served."""
        self.configure(node, binary, *flags)
        self.cluster.start(node)
        self.wait_until_healthy()
        self.load.goes_on(REGION, GLOBAL)
        checks.is_held(self.cluster, self.leases)

    def restart(self, node: int, binary: Path, *flags: str) -> None:
        self.cluster.stop(node)
        self.resume(node, binary, *flags)

    def restart_all(self, *flags: str) -> None:
        for node in NODES:
            self.cluster.stop(node)
            self.configure(node, self.new, *flags)
            self.cluster.start(node)
            self.wait_until_healthy()

    def fails_to_start(self, node: int, binary: Path, code: int, words: str) -> None:
        self.configure(node, binary)
        this_node = [*self.file, "--id", str(node), "--data", str(self.cluster.data_of(node))]
        self.cli(binary, "node", *this_node, *self.cluster.flags[node], code=code, prints=words)

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            return self.execute(self.new, "cluster", "status", *self.file).returncode == 0

        eventually("`cluster status` exits with 0", is_healthy, TIMEOUT_S)

    def compare_digests(self) -> None:
        """Pause the load, and check that all nodes have the same state at the same entry."""
        self.load.stop()
        states: set[tuple[str, int, str]] = set()

        def have_caught_up() -> bool:
            views = self.cluster.views(NODES).values()
            groups = [item for view in views for item in view["groups"].items()]
            states.clear()
            states.update((name, group["applied_index"], group["digest"]) for name, group in groups)
            return len(views) == len(NODES) and len({state[:2] for state in states}) == 2

        eventually("all nodes apply the same entries", have_caught_up, TIMEOUT_S)
        expect(len(states) == 2, f"equal digests, not {sorted(states)}")
        expect(not self.load.breaches, f"no breach under load: {self.load.breaches[:3]}")
        # Another seed, so that no idempotency key is used twice.
        granted, self.load = self.load.granted, Load(self.cluster, 2)
        self.load.granted = granted
        for placement in (REGION, GLOBAL):
            self.load.add(placement)

    def apply(self, quota: int) -> None:
        file = self.cluster.folder / "limits.toml"
        file.write_text(LIMITS_FILE.format(quota=quota))
        self.cli(self.new, "resource", "apply", "-f", file)
        resource = json.loads(self.cli(self.new, "resource", "get", "applied", "--json"))
        expect(resource["limits"]["slots"]["quota"] == quota, f"the quota is applied: {resource}")

    def levels(self) -> set[int]:
        views = self.cluster.views(NODES).values()
        return {group["feature_level"] for view in views for group in view["groups"].values()}

    def execute(self, *command: str | Path) -> subprocess.CompletedProcess[str]:
        environment = {**clean_environment(), **self.environment}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)

    def cli(self, *command: str | Path, code: int = 0, prints: str = "") -> str:
        """Run a command, check its exit code and output, and return its standard output."""
        done = self.execute(*command)
        output = done.stdout + done.stderr
        if done.returncode != code or prints not in output:
            line = " ".join(map(str, command))
            raise Failed(f"`{line}` should exit with {code} and print {prints!r}, not {done.returncode}:\n{output}")
        return done.stdout


def enter_network_namespace() -> None:
    """Move this process and its future children into a network that no other machine reaches."""
    # os.unshare needs Python 3.12.
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        sys.exit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", f"{HOST}/32", "dev", "lo"], check=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/debug/ratequeue", help="this version")
    arguments = parser.parse_args()
    new = arguments.binary.resolve()
    if not os.access(new, os.X_OK):
        parser.error(f"{new} is not executable: run cargo build, or pass --binary")
    # The build may need the network, so it comes first.
    old = build("66656ad")
    enter_network_namespace()

    end_on_signals()
    with (
        tempfile.TemporaryDirectory(prefix="ratequeue-upgrade-") as directory,
        LocalCluster(new, Path(directory), HOST) as cluster,
    ):
        upgrade = Upgrade(cluster, old, new)
        try:
            upgrade.run()
        except Failed as breach:
            print(f"BREACH {breach}")
            return 1
    print(f"upgrade: {sum(upgrade.load.granted.values())} grants, no breach")
    return 0


if __name__ == "__main__":
    sys.exit(main())
