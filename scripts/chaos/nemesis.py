"""One run: a cluster, clients, and faults one after another."""
from __future__ import annotations

import contextlib
import importlib
import json
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import adaptive_workload
import budget_workload
import copies_workload
import sharing_workload
from copies_recovery import Recovery
from disks import Disk
from layout import Layout
from scenarios import ONE_REGION, Scenario
from stage import Caller, Nodes, NotInstalled, Stage, lan, net
from workload import FRESH, Resource, Workload, fast, usual

_CLIENTS = 4
_RTT_MS = 40.0
# Before the first fault: the limits bind by then.
_WARM_S = 1.5
_BETWEEN_S = (0.3, 1.5)
# After the faults, all nodes have one state within this.
_HEALED_MAX_S = 10.0
# A scenario with fewer callers a second, as in the simulation, draws one of the fast resources and one of the adaptive ones.
_ALL_FAST_FROM_RATE = 100
_BALLAST_TTL_MS = 3_600_000
_SIGNS = (" ERROR ratequeue", "panicked at", "a follower has lost entries")
# After these a node may well log an error.
_MAKE_ERRORS = {"damage", "failed_fsync", "full_disk", "no_room", "older_version"}


@dataclass
class Played:
    """What was seen while a run took place."""

    violations: list[str]
    # The run did too little to prove anything.
    weak: list[str]


def perform(scenario: Scenario, binary: Path, folder: Path, seed: int, seconds: float) -> Played:
    """A run on this machine. `Failed` means that the run itself broke off."""
    with staged(scenario, binary, folder, random.Random(f"{scenario.name} {seed}")) as stage:
        return play(scenario, stage, seed, seconds)


def play(scenario: Scenario, stage: Stage, seed: int, seconds: float, clients: int = _CLIENTS, after_fault: Callable[[Any], None] | None = None) -> Played:
    """Everything up to the judgement. At its end all nodes are dead, and what they have is kept."""
    folder = stage.folder
    if scenario.has_sharing:
        sharing_workload.prepare(stage)
        seconds = max(seconds, sharing_workload.SECONDS_MIN)
    stage.begin_clients(workload_of(scenario, stage, clients), clients, seed)
    lay_ballast(stage, scenario.ballast)
    begun = time.monotonic_ns()
    terms = stage.terms()

    def lacks_election() -> bool:
        return scenario.changes_leaders and stage.terms() == terms

    tenants = copies_workload if scenario.has_copies else budget_workload if scenario.has_budgets else None
    with tenants.running(stage, seed) if tenants else contextlib.nullcontext():
        time.sleep(_WARM_S)
        if scenario.has_copies:
            # Even the shortest run needs a partition, so that fault comes first.
            after_fault, until = Recovery(stage, after_fault), time.monotonic() + copies_workload.duration_s(seed, seconds)
            strike_all(replace(scenario, faults=("isolate_region",)), stage, 0, lacks_election, after_fault)
            seconds = max(0.0, until - time.monotonic())
        strike_all(scenario, stage, seconds, lacks_election, after_fault)
        ended = time.monotonic_ns()
        heal(stage)
    stage.end_clients()
    budgets = {"copies" if scenario.has_copies else "budgets": tenants.notes(stage)} if tenants else {}
    write(folder / "final.json", final(stage))
    weak = ["no leader changed"] if lacks_election() else []
    lag_ms = max((int(path.read_text() or 0) for path in folder.glob("lag-*")), default=0)
    notes = {"margin_ms": stage.margin_ms + lag_ms, "pauses": stage.pauses, "least_ok": int(scenario.rate * seconds / 4),
             "fast": [resource.name for resource in stage.load.resources if resource.is_fast],
             "must_bind": [resource.name for resource in stage.load.resources if resource.name != FRESH.name and not scenario.has_copies]}
    if scenario.has_sharing:
        notes["sharing"] = sharing_workload.notes(stage)
    write(folder / "run.json", {"scenario": scenario.name, "seed": seed, "regions": stage.regions, "begun": begun,
                                "ended": ended, "notes": notes | budgets})
    stage.kill(*stage.ids)
    for number in stage.ids:
        stage.harvest(number)
    return Played(stage.breaches + unexplained(folder, stage.explained), weak)


def struck(folder: Path) -> list[dict[str, Any]]:
    """The faults of a run, in order."""
    return [json.loads(line) for line in (folder / "faults.jsonl").read_text().splitlines()]


def unexplained(folder: Path, explained: set[str]) -> list[str]:
    """Errors in the logs of nodes, and losses of what was acknowledged, that no fault explains."""
    if any(fault["fault"] in _MAKE_ERRORS for fault in struck(folder)):
        return []
    return [f"node {path.stem.removeprefix('node-')} logs an error: {line}" for path in sorted(folder.glob("node-*.log"))
            for line in path.read_text(errors="replace").splitlines() if line not in explained and any(sign in line for sign in _SIGNS)]


@contextlib.contextmanager
def staged(scenario: Scenario, binary: Path, folder: Path, dice: random.Random) -> Iterator[Stage]:
    """Within it, a cluster runs in a network of its own. After it nothing runs, and its folder is left."""
    with network(scenario) as plan:
        nodes = Nodes(binary, plan, folder, list(range(1, scenario.nodes + 1)) if scenario.strangers else None)
        nodes.checkpoint_interval = scenario.checkpoint_interval
        nodes.older = {1} if scenario.has_older_node else set()
        nodes.disks = {number: Disk(folder, number) for number in range(1, plan.nodes + 1)} if scenario.has_disks else {}
        try:
            nodes.start()
            stage = Stage(nodes, folder, dice)
            try:
                yield stage
            finally:
                stage.abandon_clients()
        finally:
            for process in nodes.processes.values():
                process.kill()
                process.wait()
            for disk in nodes.disks.values():
                disk.remove()


def network(scenario: Scenario) -> contextlib.AbstractContextManager[Layout]:
    if scenario.regions == ONE_REGION:
        return lan.running("ch", scenario.nodes + scenario.strangers)
    return net.running("ch", scenario.regions, 3, _RTT_MS)


def workload_of(scenario: Scenario, stage: Stage, clients: int) -> Workload:
    resources: list[Resource] = []
    if scenario.regions == ONE_REGION:
        [region] = stage.regions
        resources = sharing_workload.resources(region) if scenario.has_sharing else usual(region, rate=scenario.rate)
    else:
        for region in () if scenario.has_copies else stage.regions:
            resources += usual(region, f"{region}.", scenario.rate)[:2]
        resources.append(Resource("world", "global", {"slots": {"kind": "concurrency", "quota": 4}}))
        resources.append(usual("global", "global.", scenario.rate / 4)[2])
    # The adaptive resources split the callers of the fresh one with it, so that the others stay saturated.
    split = [*adaptive_resources(scenario, stage), Resource(FRESH.name, stage.group, FRESH.limits)]
    resources += [*fast_resources(scenario, stage), *(replace(each, weight=each.weight / len(split)) for each in split)]
    return Workload(scenario.rate / clients, stage.watch_every_s, {}, {}, resources, clients)


def adaptive_resources(scenario: Scenario, stage: Stage) -> list[Resource]:
    if scenario.is_quiet or scenario.has_sharing:
        return []
    prefix = "" if scenario.regions == ONE_REGION else f"{stage.group}."
    both = adaptive_workload.committed(stage.group, prefix, scenario.rate)
    return both if scenario.rate >= _ALL_FAST_FROM_RATE else [stage.random.choice(both)]


def fast_resources(scenario: Scenario, stage: Stage) -> list[Resource]:
    if scenario.is_quiet or scenario.has_sharing:
        return []
    if scenario.regions != ONE_REGION:
        return [stage.random.choice([*fast(placement, f"{placement}."), adaptive_workload.fast(placement, f"{placement}.")])
                for placement in (stage.group, "global")]
    return stage.random.sample([*fast(stage.group), adaptive_workload.fast(stage.group)], 4 if scenario.rate >= _ALL_FAST_FROM_RATE else 1)


def lay_ballast(stage: Stage, count: int) -> None:
    caller = Caller(stage.node(stage.leader()).http)
    for number in range(count):
        metadata = {f"m{n}": f"{number:08}" * 12 for n in range(8)}
        caller.call("POST", f"/v1/resources/{FRESH.name}/acquire", {"ttl_ms": _BALLAST_TTL_MS, "metadata": metadata})
    caller.close()


def strike_all(scenario: Scenario, stage: Stage, seconds: float, needs_more: Callable[[], bool], after_fault: Callable[[Any], None] | None) -> None:
    """Faults from a shuffled deck, until the time is over, and to the end of the deck while the run needs more."""
    until = time.monotonic() + seconds
    count = 0
    while time.monotonic() < until or count < scenario.faults_min or (count < len(scenario.faults) and needs_more()):
        name = stage.deal("faults", list(scenario.faults))
        fault = importlib.import_module(f"faults.{name}")
        at, confirmed, detail = time.monotonic_ns(), True, {}
        try:
            detail = fault.strike(stage)
        except NotInstalled as missing:
            confirmed, detail = False, {"missing": str(missing)}
        stage.note_fault(fault=name, at=at, until=time.monotonic_ns(), confirmed=confirmed, detail=detail)
        count += 1
        if after_fault:
            after_fault(stage)
        stage.hold(*_BETWEEN_S)


def heal(stage: Stage) -> None:
    stage.heal()
    stage.start(*sorted(stage.down))
    stage.wait_ready()


def final(stage: Stage) -> dict[str, Any]:
    """How the cluster is after it was healed: one leader a group, one state, work through every node."""
    through = [number for number in stage.ids if stage.works(number)]
    end = time.monotonic() + _HEALED_MAX_S
    while True:
        views = {number: stage.nodes.get(stage.node(number), "/v1/cluster")[1] for number in stage.ids}
        digests: dict[str, dict[str, str]] = {}
        leaders: dict[str, list[int]] = {}
        for number, view in views.items():
            for group, state in view["groups"].items():
                digests.setdefault(group, {})[str(number)] = state["digest"]
                leaders.setdefault(group, [])
                if state["role"] == "leader":
                    leaders[group].append(number)
        is_one = all(len(set(of.values())) == 1 for of in digests.values()) and all(len(of) == 1 for of in leaders.values())
        if is_one or time.monotonic() > end:
            return {"digests": digests, "leaders": {group: of[0] if len(of) == 1 else of for group, of in leaders.items()},
                    "through": through}
        time.sleep(0.2)


def write(path: Path, content: Any) -> None:
    path.write_text(json.dumps(content))
