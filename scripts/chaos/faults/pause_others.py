"""All but the leader stand still, and go on: what the leader could not get acknowledged is decided after its callers were answered."""
from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    leader = stage.leader()
    others = stage.others(leader)
    stage.pause(*others)
    still = stage.hold(1, 4)
    stage.resume(*others)
    stage.wait_ready()
    return {"leader": leader, "still_s": still}
