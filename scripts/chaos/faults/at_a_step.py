"""A node is stopped at a step of its work, and something becomes of it: every step of scripts/sim/steps.py with every ending of endings.py. Only the
simulation can do that."""
from coverage import STEPS_AND_ENDINGS, words
from simulated import Simulated


def strike(stage: Simulated) -> dict[str, object]:
    step, ending = stage.in_turn(STEPS_AND_ENDINGS)
    away_s = round(stage.random.uniform(0.05, 2), 2)
    with step(stage) as node:
        ending(stage, node, away_s)
    stage.wait_ready()
    stage.cover(words(step), words(ending))
    return {"node": node, "away_s": away_s, "case": f"{words(step)}, {words(ending)}"}
