"""What a fault has left behind in a node may show only later: in its next checkpoint, after a restart, or in a snapshot that it sends. A cycle does all
of that at once."""
from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from simulated import Simulated

STATES = ("no checkpoint since its start", "two checkpoints since its start", "a snapshot since its start", "callers wait", "nobody waits")
OBSERVERS = ("its slots", "its restart", "its snapshot")

_WITHIN_S = 20.0


def cycle(stage: Simulated) -> None:
    """One node sends a snapshot; each makes a checkpoint and is restarted from it. The checker verifies the slots of every folder that is kept."""
    states = {node: _states(stage, node) for node in stage.ids}

    def observed(node: int, *observers: str) -> None:
        _compare(stage)
        for state in states[node]:
            for observer in observers:
                stage.cover(state, observer)

    # Checkpoints are the end of what the keepers' logs say.
    for members in stage.regions.values():
        stage.harvest(members[-1])
    _compare(stage)

    sender, *others = stage.random.sample(stage.regions[stage.group], len(stage.regions[stage.group]))
    for node in stage.others(sender):
        _restart(stage, node)
        observed(node, "its slots", "its restart")
    if others:
        _send_snapshot(stage, sender, others[0])
        observed(sender, "its snapshot")
    _restart(stage, sender)
    _compare(stage)


def _restart(stage: Simulated, node: int) -> None:
    stage.checkpoint(node)
    stage.kill(node)
    stage.harvest(node)
    stage.start(node)
    stage.wait_ready()


def _send_snapshot(stage: Simulated, sender: int, receiver: int) -> None:
    before = stage.snapshots(receiver)
    stage.send_snapshot(sender, receiver, lambda: stage.until(
        f"node {receiver} has installed a snapshot", lambda: stage.snapshots(receiver) > before, _WITHIN_S))
    stage.wait_ready()


def _compare(stage: Simulated) -> None:
    """At one entry, the nodes of a region have one digest."""
    def digests(region: str) -> set[str] | None:
        views = [stage.view(node, region) for node in stage.regions[region]]
        return {view["digest"] for view in views} if len({view["applied_index"] for view in views}) == 1 else None

    for region in stage.regions:
        found = stage.until(f"the nodes of {region} are at one entry", lambda region=region: digests(region), _WITHIN_S)
        stage.require(len(found) == 1, f"digest: at one entry the nodes of {region} have {sorted(found)}")


def _states(stage: Simulated, node: int) -> list[str]:
    life = stage.said(node).rpartition("opening the data directory")[2]
    checkpoints = life.count(f'checkpoint group="{stage.region_of(node)}"')
    waits = any(stage.ask("GET", f"/v1/resources/{resource.name}/stats")[1]["queue_depth"]
                for resource in stage.load.resources if resource.placement == stage.region_of(node))
    holds = (checkpoints == 0, checkpoints >= 2, "snapshot installed" in life, waits, not waits)
    return [state for state, is_so in zip(STATES, holds) if is_so]
