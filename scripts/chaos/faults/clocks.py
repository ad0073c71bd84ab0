"""The wall clock of a running node jumps an hour, or runs at double rate, and jumps back; its monotonic clock does not."""
from stage import Stage

_WALLS = {"an hour ahead": (3600, 1), "an hour behind": (-3600, 1), "double rate": (0, 2)}
# More than an event takes to arrive.
_WRONG_S = 2


def strike(stage: Stage) -> dict[str, object]:
    node, case = stage.leader_or_any(), stage.deal("walls", list(_WALLS))
    leads = node == stage.leader()
    stage.free_wall_clock(node)
    if leads:
        stage.hand_over(node)
    jump_s, rate = _WALLS[case]
    stage.set_wall_clock(node, jump_s, rate)
    wrong_s = max(_WRONG_S, abs(jump_s) / 2)
    stage.until(f"the wall clock of node {node} is wrong", lambda: abs(stage.wall_clock_ahead_s(node)) > wrong_s, 10.0)
    during = stage.hold(1, 4)
    stage.set_wall_clock(node, 0, 1)
    return {"node": node, "case": case, "during_s": during}
