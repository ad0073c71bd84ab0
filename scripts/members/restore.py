#!/usr/bin/env python3
"""Restores one of three regions by the manual's procedure, under load, with TLS and API keys.

    scripts/members/restore.py [--only PATTERN...] [--list] [--keep]

A run is named SOURCE/STEP/VICTIM. With the source `survivor`, the region loses two disks. With `night`, it loses all
three, and returns from an earlier backup. The victim is killed during the step, and the step's command is then
repeated. The runs `SOURCE/none/none` kill nothing more, and also check the other regions' longest gaps between grants.
"""

from __future__ import annotations

import argparse
import random
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from launcher import GLOBAL, Client, Command, Failed, LocalCluster, end_on_signals, eventually
from spending import RESERVED, Worker

OLD, NEW = (1, 2, 3), (10, 11, 12)
OTHERS = {"us": (4, 5, 6), "ap": (7, 8, 9)}
FIRST = NEW[0]
REGION_GAP_S, GLOBAL_GAP_S, COMMANDS_MAX = 1.0, 5.0, 20
REPEATS_MAX = 4
VICTIMS = {
    "prepare": ("command",),
    "remove-first": ("command", "leader"),
    "remove-last": ("command", "leader"),
    "adopted": ("command", "node", "leader"),
    "applied": ("command", "node", "leader"),
    "reconciling": ("command", "node", "leader"),
    "restored": ("command", "node", "leader"),
    "add-second": ("command", "node", "leader"),
    "rebalance": ("command", "node", "leader"),
}
# Enough names that a kill can hit the new node while it renews their reservations.
FILLERS = 600


class Run(NamedTuple):
    source: str
    step: str
    victim: str

    def __str__(self) -> str:
        return "/".join(self)


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failed(problem)


class Scenario:
    """One cluster, from its bootstrap to the checks after the restore."""

    def __init__(self, cluster: LocalCluster, run: Run, seed: int) -> None:
        self.cluster, self.run, self.seed = cluster, run, seed
        self.certs, self.backup = cluster.folder / "certs", cluster.folder / "eu.rqb"
        self.commands = 0
        self.was_hit = run.step == "none"
        self.lost_at = 0.0
        self.revoked = ""
        self.backed_up = (0, 0)
        """The bounds of eu's invoice in an earlier backup."""
        self.told = 0
        """The spend that the old region has reported to its tenant's global budget."""
        self.workers: dict[str, Worker] = {}

    def spawn(self, *args: object) -> Command:
        env = {"RATEQUEUE_CA": str(self.certs / "ca.crt"), "RATEQUEUE_CLUSTER": str(self.cluster.file)}
        env |= {"RATEQUEUE_API_KEY": self.cluster.api_key} if self.cluster.api_key else {}
        return Command([str(self.cluster.binary.resolve()), *map(str, args)], self.cluster.folder, env)

    def cli(self, *args: object) -> str:
        code, output = self.spawn(*args).wait()
        require(code == 0, f"`{' '.join(map(str, args))}` exited with {code}: {output}")
        return output

    def start(self, *nodes: int) -> None:
        self.cluster.flags |= {node: ["--certs", str(self.certs), "--auth"] for node in nodes}
        self.cluster.start(*nodes)

    def work(self, resource: str, nodes: tuple[int, ...]) -> Worker:
        return Worker(resource, [self.cluster.client(node) for node in nodes], self.seed)

    def get(self, path: str) -> Any:
        def attempt() -> Any:
            status, body = self.cluster.get(4, path)
            return body if status == 200 and not (body.get("unreachable") or body.get("stale")) else None

        return eventually(f"GET {path} succeeds", attempt)

    def budget(self, tenant: str) -> int:
        return int(self.get(f"/v1/resources/tenant:{tenant}/usage")["limits"]["spend_per_month"]["used"])

    def bootstrap(self) -> None:
        for region, nodes in {"eu": OLD, **OTHERS}.items():
            self.cluster.describe(region, *nodes)
        for kind in ("ca", "node"):
            self.cli("cert", kind)
        self.cluster.ca = self.certs / "ca.crt"
        self.start(*self.cluster.regions)
        self.cluster.api_key = re.findall(r"rq_\w+", self.cli("cluster", "init"))[0]
        self.cluster.wait_for("/readyz", self.cluster.regions)

        budget = "{match: 'tenant:*', spend: 1000/month, placement: global, regional_copies: true}"
        model = "calendar: 1M/month, price: {input: 1}, budgets: ['tenant:{lane}'], usage_days: 2"
        lines = ["templates:", f"  tenants: {budget}", "resources:"]
        lines += [f"  {place}: {{{model}, placement: {place}}}" for place in ("eu", *OTHERS, GLOBAL)]
        fillers = [f"filler-{nth}" for nth in range(FILLERS if self.run.step == "reconciling" else 0)]
        lines += [f"  {name}: {{concurrency: 1, placement: eu}}" for name in ("moved", "paused", *fillers)]
        (self.cluster.folder / "limits.yaml").write_text("\n".join(lines))
        url = ("--url", self.cluster.client(1).url)
        self.cli("resource", "apply", "limits.yaml", *url)
        self.cli("resource", "pause", "paused", *url)
        self.revoked = re.findall(r"rq_\w+", self.cli("key", "create", "leaked", "--scope", "read", *url))[0]
        # The worst case for global resources is the loss of their leader.
        self.cli("cluster", "transfer-leader", "--group", GLOBAL, "--to", 2)

    def lose_region(self) -> None:
        self.workers = {"eu": self.work("eu", OLD), GLOBAL: self.work(GLOBAL, OTHERS["us"])}
        self.workers |= {region: self.work(region, nodes) for region, nodes in OTHERS.items()}
        for worker in self.workers.values():
            worker.progresses(20)
        old = self.workers["eu"]
        if self.run.source == "night":
            before = old.released()
            self.cli("backup", "--to", self.backup)
            self.backed_up = (before, old.released() + RESERVED)  # The last response may still be on its way.
        self.cli("key", "revoke", self.revoked.split("_")[1], "--url", self.cluster.client(1).url)
        old.progresses(20)

        self.lost_at = time.monotonic()
        lost = OLD[1:] if self.run.source == "survivor" else OLD
        self.cluster.kill(*lost)
        for node in lost:
            shutil.rmtree(self.cluster.data_of(node))
        old.stop(abandon=True)

    def step(self, args: tuple[object, ...], moments: dict[str, Callable[[], object]]) -> str:
        """Runs one of the operator's commands. `moments` has the steps at which it may be disturbed."""
        self.commands += 1
        if self.run.step not in moments:
            return self.cli(*args)
        leader = eventually("the global group has a leader", lambda: self.cluster.leader(GLOBAL))
        command = self.spawn(*args)
        while not (is_due := moments[self.run.step]()) and not command.has_ended():
            time.sleep(0.002)
        self.was_hit = bool(is_due)
        if self.run.victim == "command":
            command.kill()
        else:
            victim = FIRST if self.run.victim == "node" else leader
            self.cluster.kill(victim)
            time.sleep(random.Random(f"{self.seed} {self.run}").choice((0.1, 0.8, 2.5)))
            self.start(victim)
        command.wait()
        for _ in range(REPEATS_MAX - 1):
            code, output = self.spawn(*args).wait()
            if code == 0:
                return output
            time.sleep(1)
        return self.cli(*args)

    def restore(self) -> None:
        cluster, data = self.cluster, self.cluster.data_of(FIRST)
        if self.run.source == "survivor":
            cluster.stop(1)
            self.commands += 1
            self.step(("backup", "--data", cluster.data_of(1), "--allow-partial", "--to", self.backup), {})
        cluster.describe("eu", *NEW)
        if self.run.source == "night":
            cluster.forget(OLD[1])  # As if a new node had its address.
        for node in NEW:
            self.step(("cert", "node", "--id", node), {})
        prepare = ("restore", "--region", "eu", "--from", self.backup, "--id", FIRST, "--data", data)
        next_steps = self.step(prepare, {"prepare": lambda: any(data.glob("region.rqb*"))})
        self.start(*NEW)
        self.commands += len(NEW)

        def is_changing() -> bool:
            return bool((cluster.view(4) or {}).get("changes"))

        def is_renewing() -> bool:
            changes = (cluster.view(FIRST) or {}).get("changes", [])
            return any("has checked" in (change["progress"] or "") for change in changes)

        removals = re.findall(r"ratequeue (cluster remove-node .*)", next_steps)
        require(len(removals) == len(OLD), f"restore does not name each old node: {next_steps}")
        for removal, name in zip(removals, ("remove-first", "remove-second", "remove-last"), strict=True):
            self.step(tuple(removal.split()), {name: is_changing})
        self.told = self.budget("eu")
        moved = {"placement": "us", "limits": {"slots": {"kind": "concurrency", "quota": 1}}}
        eventually("a name is recreated", lambda: cluster.call(4, "PUT", "/v1/resources/moved", moved)[0] in (200, 201))

        joining: dict[str, Callable[[], object]] = {
            "adopted": (data / "identity.json").exists,
            "applied": (data / "region.rqb.applied").exists,
            "reconciling": is_renewing,
            "restored": lambda: (data / "log/global").exists() and not any(data.glob("region.rqb*")),
        }
        result = self.step(("cluster", "add-node", "--id", FIRST), joining)
        require("recreated elsewhere: moved" in result, f"add-node does not name the moved resource: {result}")
        for node, name in zip(NEW[1:], ("add-second", "add-third"), strict=True):
            self.step(("cluster", "add-node", "--id", node), {name: is_changing})
        self.step(("cluster", "rebalance"), {"rebalance": lambda: len(self.global_group(4).get("voters", [])) > 3})

    def global_group(self, node: int) -> Any:
        return (self.cluster.view(node) or {"groups": {GLOBAL: {}}})["groups"][GLOBAL]

    def check_cluster(self) -> None:
        cluster, voters = self.cluster, sorted([*NEW, *OTHERS["us"], *OTHERS["ap"]])
        eventually("nine nodes vote", lambda: all(self.global_group(it).get("voters") == voters for it in voters))
        cluster.wait_for("/readyz", voters)
        for node in NEW:
            require(cluster.view(node)["groups"]["eu"]["voters"] == list(NEW), f"node {node} has other voters")
            require(cluster.client(node).ok("GET", "/v1/resources/moved")["placement"] == "us", "a name exists twice")
            require(cluster.client(node).ok("GET", "/v1/resources/paused").get("paused"), "the pause is lost")
            leaked = Client(cluster.client(node).url, self.revoked, cluster.ca)
            require(leaked.request("GET", "/v1/resources/eu")[0] == 401, f"node {node} accepts a revoked key")
        require(not any(cluster.data_of(FIRST).glob("region.rqb*")), "a copy of the backup is left")
        if self.run.step == "reconciling":
            cluster.client(FIRST).ok("GET", f"/v1/resources/filler-{FILLERS - 1}")
        if self.run.source == "survivor":
            cluster.spawn(1)
            require(eventually("the old node exits", cluster.processes[1].poll) == 78, "the old node has crashed")

    def check_ledger(self, restored: Worker) -> str:
        old = self.workers["eu"]
        tokens = [entry.token for entry in old.entries + restored.entries]
        require(tokens == sorted(set(tokens)), "the fencing tokens of eu do not rise")
        report = self.get("/v1/usage?period=month")
        warnings = report.get("warnings", [])
        require(len(warnings) == 1 and "restored from a backup of" in warnings[0], f"the report warns of {warnings}")
        invoices = {name: sum(it["spend"] for it in report["items"] if it["resource"] == name) for name in self.workers}
        for name in (*OTHERS, GLOBAL):
            require(invoices[name] == self.workers[name].released(), f"the invoice of {name} differs from the ledger")

        # One lease was in flight. A survivor may also lack the last acknowledged release.
        kept = invoices["eu"] - restored.released()
        from_survivor = (old.released() - RESERVED, old.released() + old.in_flight() * RESERVED)
        low, high = from_survivor if self.run.source == "survivor" else self.backed_up
        require(low <= kept <= high, f"eu kept {kept}, not {low} to {high}")

        require(0 < self.told <= from_survivor[1] + RESERVED, f"the budget has {self.told} of {old.released()}")
        expected = {name: worker.released() for name, worker in self.workers.items()}
        expected["eu"] = self.told + restored.released()
        eventually(f"the budgets have {expected}", lambda: {it: self.budget(it) for it in expected} == expected)
        return f"eu's ledger {old.released()}, invoice {kept}, budget {self.told}"

    def play(self) -> str:
        self.bootstrap()
        self.lose_region()
        self.restore()
        restored_at = time.monotonic()
        restored = self.work("eu", NEW)
        for worker in (restored, *(self.workers[name] for name in (*OTHERS, GLOBAL))):
            worker.progresses()
            worker.stop()
            require(not worker.errors, f"{worker.resource}: {worker.errors}")
        self.check_cluster()
        ledger = self.check_ledger(restored)

        gaps = {name: self.workers[name].longest_gap(self.lost_at, restored_at) for name in (*OTHERS, GLOBAL)}
        shown = ", ".join(f"{name} {gap:.2f} s" for name, gap in gaps.items())
        result = f"{self.commands} commands in {restored_at - self.lost_at:.0f} s; gaps: {shown}; {ledger}"
        require(self.commands <= COMMANDS_MAX, result)
        # Killing the global leader disturbs its region too.
        if self.run.step == "none":
            require(all(gap <= (GLOBAL_GAP_S if it == GLOBAL else REGION_GAP_S) for it, gap in gaps.items()), result)
        return result


def play(run: Run, options: argparse.Namespace) -> tuple[bool, bool]:
    """Returns whether the run has passed, and whether its kill hit its step."""
    folder = Path(tempfile.mkdtemp(prefix="ratequeue-restore-"))
    with LocalCluster(options.binary, folder, round_trip_ms=options.round_trip_ms) as cluster:
        scenario = Scenario(cluster, run, options.seed)
        try:
            has_passed, result = True, scenario.play()
        except Failed as error:
            has_passed, result = False, f"{error}" + (f" (logs: {folder})" if options.keep else "")
        finally:
            for worker in scenario.workers.values():
                worker.stop(abandon=True)
    missed = "" if scenario.was_hit else " (missed its step)"
    print(f"{'ok' if has_passed else 'FAILED':6} {run}{missed}: {result}", flush=True)
    if has_passed or not options.keep:
        shutil.rmtree(folder)
    return has_passed, scenario.was_hit


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/debug/ratequeue"))
    parser.add_argument("--seed", type=int, default=1, help="chooses each kill's source, and its downtime")
    parser.add_argument("--round-trip-ms", type=int, default=150, help="sets the global group's timeouts")
    parser.add_argument("--only", nargs="+", default=[".*"], metavar="PATTERN", help="select runs by name")
    parser.add_argument("--list", action="store_true", help="print the names of the runs")
    parser.add_argument("--keep", action="store_true", help="keep the directories of failed runs")
    options = parser.parse_args()
    end_on_signals()

    sources, chance = ("survivor", "night"), random.Random(options.seed)
    runs = [Run(source, "none", "none") for source in sources]
    runs += [Run(chance.choice(sources), step, victim) for step, victims in VICTIMS.items() for victim in victims]
    runs = [run for run in runs if any(re.fullmatch(pattern, str(run)) for pattern in options.only)]
    if not runs:
        parser.error("no run has such a name: see --list")
    if options.list:
        print("\n".join(map(str, runs)))
        return 0
    passed, hit = (sum(column) for column in zip(*(play(run, options) for run in runs), strict=True))
    print(f"restore: {passed} of {len(runs)} runs passed, {hit} hit their step")
    return int(passed < len(runs) or hit < 0.8 * len(runs))


if __name__ == "__main__":
    sys.exit(main())
