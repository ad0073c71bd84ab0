"""A node stands still, is cut off or is dead for a little less or more than a time that something depends on. Only the simulation is so exact."""
from coverage import DEADLINES_AND_FACTORS, DEADLINES_S, words
from endings import crash, cut_off, goes_on
from simulated import Simulated


def strike(stage: Simulated) -> dict[str, object]:
    deadline, factor = stage.in_turn(DEADLINES_AND_FACTORS)
    node, ending = stage.leader_or_any(), stage.random.choice((goes_on, cut_off, crash))
    stage.acknowledgement()
    stage.pause(node)
    ending(stage, node, DEADLINES_S[deadline] * factor)
    stage.wait_ready()
    stage.cover(deadline, f"x {factor}")
    return {"node": node, "case": f"{deadline} x {factor}, {words(ending)}"}
