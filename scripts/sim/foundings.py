"""How a cluster comes to be when something goes wrong on the way. The operator does what the commands advise, and in the end
there has to be one cluster, as the file says."""
from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from typing import Any

from call import Caller
from coverage import words
from endings import ENDINGS
from layout import Failed
from simulated import Simulated
from stage import Stage

Regions = dict[str, list[int]]

_WITHIN_S = 60.0
# So many calls change the files of every node in a founding.
_FOUNDING_STEPS = 20
# What `cluster init` advises when a node may have voted before it lost its data.
_BEGIN_ANEW = "stop all nodes, empty their data directories"


def other_file(stage: Stage) -> None:
    """The file of one node has it in another region."""
    [stray] = stage.pick()
    wrong = stage.random.choice([name for name, ids in stage.regions.items() if stray not in ids])
    regions = {name: [each for each in ids if each != stray] for name, ids in stage.regions.items()}
    regions[wrong].append(stray)
    with _described(stage, regions):
        _start(stage, stray)
    _start(stage, *(each for each in stage.ids if each != stray))

    stage.require(not stage.command("init"), f"the cluster was formed while node {stray} had another file")
    formed = [group for group in stage.regions if _voters(stage, group)]
    stage.require(not formed, f"{formed} were formed while node {stray} had another file")
    _begin_anew(stage, stray)
    _init(stage)


def broken_init(stage: Stage) -> None:
    """The command is killed on its way, and a node with it. Unless the cluster is there by then, the node loses its data."""
    _start(stage, *stage.ids)
    init = stage.begin_command("init")
    if stage.random.random() < 0.5:
        stage.until("a region is formed", lambda: any(_voters(stage, group) for group in stage.regions), _WITHIN_S)
    else:
        stage.hold(0, 1)
    init.kill()
    init.wait()
    [victim] = stage.pick()
    stage.kill(victim)

    stage.hold(1, 2)
    if not _voters(stage, "global"):
        shutil.rmtree(stage.nodes.data_of(victim))
    _start(stage, victim)
    _init(stage)


def region_by_region(stage: Stage) -> None:
    """One region is founded, and the nodes of the others are added in any order. Before that, those of one are adopted, as by an `add-node` that
    breaks off, and told to found a cluster with a file that has only them."""
    first, second, *_ = stage.random.sample(sorted(stage.regions), len(stage.regions))
    with _described(stage, {first: stage.regions[first]}):
        _start(stage, *stage.regions[first])
        _init(stage)
    cluster = _views(stage)[0]

    with _described(stage, {second: stage.regions[second]}):
        _start(stage, *stage.regions[second])
        for number in stage.regions[second]:
            adoption = {"name": cluster["name"], "cluster_id": cluster["cluster_id"], "node": number, "region": second}
            with contextlib.closing(Caller(stage.node(number).http)) as caller:
                stage.confirm(bool(caller.said("POST", "/v1/cluster/adopt", adoption)), f"node {number} is adopted")
        if stage.command("init"):
            raise Failed(f"{second} was adopted to join a cluster, and has founded a second one")
    # With a second region the global group has other times, which the nodes of the first have to read.
    stage.kill(*stage.regions[first], *stage.regions[second])
    _start(stage, *stage.regions[first])
    stage.wait_ready(*stage.regions[first])

    for number in stage.random.sample(sorted(stage.down), len(stage.down)):
        before = _voters(stage, "global")
        _start(stage, number)
        stage.insist("add-node", "--id", str(number))
        after = _voters(stage, "global")
        stage.require((len(after) - 1) // 2 >= (len(before) - 1) // 2,
                      f"with node {number} the global group tolerates fewer losses: its voters were {before}, and are {after}")


def at_a_step(stage: Simulated, seed: int) -> None:
    """A node is stopped while it writes down that it is adopted, with whom it founds, or its first entries. Seeds in a row take the endings in turn."""
    _start(stage, *stage.ids)
    [node], ending = stage.pick(), ENDINGS[seed % len(ENDINGS)]
    with stage.stopping(node, "/data/", nth=stage.random.randint(1, _FOUNDING_STEPS)):
        init = stage.begin_command("init")
    ending(stage, node, stage.random.uniform(0.05, 2))
    if init.wait():
        stage.insist("init")
    stage.wait_ready()
    # sled makes its first files in several steps. What is left of them has no checkpoint yet, and is moved aside.
    stage.explained |= {line for each in stage.ids for line in stage.said(each).splitlines() if "the checkpoint is damaged" in line}
    stage.cover("founding", words(ending))


_WAYS = (region_by_region, other_file, broken_init)


def found(stage: Simulated, seed: int) -> None:
    """Starts all nodes and forms their cluster. Seeds in a row take the ways in turn."""
    stage.down = set(stage.ids)
    if len(stage.regions) == 1:
        at_a_step(stage, seed)
    else:
        _WAYS[seed % len(_WAYS)](stage)
    stage.wait_ready()

    ids = {view["cluster_id"] for view in _views(stage)}
    stage.require(len(ids) == 1, f"the nodes are of several clusters: {ids}")
    for region, members in stage.regions.items():
        voters = _voters(stage, region)
        stage.require(voters == members, f"the voters of {region} are {voters}, and its nodes are {members}")


def _init(stage: Stage) -> None:
    refusal = stage.refusal("init")
    if refusal and _BEGIN_ANEW in refusal:
        _begin_anew(stage, *stage.ids)
        refusal = stage.refusal("init")
    if refusal is not None:
        raise Failed(f"`cluster init` leads nowhere: {refusal}")


def _begin_anew(stage: Stage, *numbers: int) -> None:
    stage.kill(*numbers)
    for number in numbers:
        shutil.rmtree(stage.nodes.data_of(number))
    _start(stage, *numbers)


def _start(stage: Stage, *numbers: int) -> None:
    """Returns when the nodes have read their file."""
    stage.start(*numbers)
    stage.until(f"nodes {numbers} answer", lambda: {view["node"] for view in _views(stage)} >= set(numbers), _WITHIN_S)


@contextlib.contextmanager
def _described(stage: Stage, regions: Regions) -> Iterator[None]:
    """Within it the cluster file has these regions."""
    stage.nodes.describe({name: [stage.node(number) for number in ids] for name, ids in regions.items()})
    yield
    stage.nodes.describe()


def _views(stage: Stage) -> list[dict[str, Any]]:
    """Of all nodes that answer."""
    views = []
    for number in sorted(set(stage.ids) - stage.down):
        with contextlib.closing(Caller(stage.node(number).http)) as caller:
            views.append(caller.said("GET", "/v1/cluster"))
    return [view for view in views if view]


def _voters(stage: Stage, group: str) -> list[int]:
    """According to the leader; without one, to any node that knows some."""
    known = [view["groups"][group] for view in _views(stage) if group in view["groups"]]
    return max(((state["role"] == "leader", state["term"], state["voters"]) for state in known if state["voters"]), default=[[]])[-1]
