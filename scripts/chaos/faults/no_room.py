"""A disk is full without warning, in the middle of a write. Its node must end, with code 1, and start again when there is room. Only the simulation can do
that."""
from simulated import Simulated

_ENDS_WITHIN_S = 20.0
_ROOM_BYTES_MAX = 10_000


def strike(stage: Simulated) -> dict[str, object]:
    node, room = stage.leader_or_any(), stage.random.randint(0, _ROOM_BYTES_MAX)
    stage.leave_room(node, room)
    code = stage.exit_code(node, _ENDS_WITHIN_S)
    stage.require(code == 1, f"node {node} has ended with {code} after a write failed, not with 1")
    stage.start(node)
    stage.wait_ready(node)
    return {"node": node, "room": room}
