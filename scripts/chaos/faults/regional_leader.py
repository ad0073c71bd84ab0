"""The leader of any one region is killed, and restarts after a while."""

from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    leader = stage.leader(stage.random.choice(list(stage.regions)))
    stage.kill(leader)
    away_s = stage.hold(0.5, 3)
    stage.start(leader)
    stage.wait_ready(leader)
    return {"node": leader, "away_s": away_s}
