"""The leader is cut off, and a voter loses its power at a step in which it gives its vote to a rival. Then the rival is cut off, and
the leader has the voter back: what these two decide must stay when all are together. Only the simulation can do that."""
from stage import Stage

# A vote is written and synced; after it comes the first entry of the new leader.
_STEPS_MAX = 4


def strike(stage: Stage) -> dict[str, object]:
    leader = stage.leader()
    voter, rival = stage.random.sample(stage.others(leader), 2)
    stage.cut_between([leader], [voter, rival])
    # What was on its way is written by then, and nobody asks for votes yet.
    stage.hold(0.1, 0.2)
    steps = stage.random.randint(1, _STEPS_MAX)
    after = stage.end_at(voter, steps)
    stage.nodes.disks[voter].lose_power()

    stage.heal()
    stage.cut_between([rival], [leader, voter])
    stage.start(voter)
    stage.hold(1, 3)
    stage.confirm_drops()
    stage.heal()
    stage.wait_ready()
    return {"leader": leader, "voter": voter, "rival": rival, "steps": steps, "after": after}
