"""The leader is killed, and whoever waited there needs longer than 15 s to find another node. Nobody could be heard between two leaders, so a
new one keeps every place for 28 s. Only the simulation has the time for that."""
from pair import pair
from simulated import Simulated


def strike(stage: Simulated) -> dict[str, object]:
    leader = stage.leader()
    with pair(stage, stage.group, leader) as callers:
        stage.kill(leader)
        away = stage.hold(15.1, 18)
        states = callers.states()
        stage.require(states == ["held", "waiting"], f"after {away} s the lease and the place behind it are {states}")

    stage.start(leader)
    stage.wait_ready(leader)
    return {"leader": leader, "away_s": away}
