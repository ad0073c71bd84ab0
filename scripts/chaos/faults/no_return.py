"""A follower is killed, and whoever waited there never comes back: the place is given up after 10 to 15 s. Only the simulation is so exact."""
import time

from pair import pair
from simulated import Simulated

# For so long a new leader notes signs of life for everybody.
_NEW_LEADER_S = 13
# The state is looked at every 50 ms, and ends that nobody waits for are noted together.
_LATE_S = 0.1


def strike(stage: Simulated) -> dict[str, object]:
    leader = stage.leader()
    node = stage.random.choice(stage.others(leader))
    with pair(stage, stage.group, node) as callers:
        stage.hold(_NEW_LEADER_S, _NEW_LEADER_S + 5)
        stage.kill(node)
        killed = time.monotonic()
        stage.until("the place is given up", lambda: not callers.waits(leader), 20.0)
        kept = round(time.monotonic() - killed, 2)
        stage.require(10 - _LATE_S <= kept <= 15 + _LATE_S, f"a place was kept for {kept} s after its node was killed")

    stage.start(node)
    stage.wait_ready(node)
    return {"node": node, "kept_s": kept}
