"""A region is cut off for longer than any place is kept. Afterwards what was held there of a global resource is held, and the place behind it is
given up. Only the simulation has the time for that."""
from pair import pair
from simulated import Simulated


def strike(stage: Simulated) -> dict[str, object]:
    [node] = stage.pick()
    with pair(stage, "global", node) as callers:
        stage.cut_regions([stage.node(node).region])
        # An election, and the 28 s of a new leader.
        away = stage.hold(34, 36)
        stage.heal()
        stage.wait_ready()
        states = callers.states()
        stage.require(states == ["held", "cancelled"], f"after {away} s the lease and the place behind it are {states}")
    return {"node": node, "away_s": away}
