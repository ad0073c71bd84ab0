"""A snapshot breaks off at a byte that is drawn, and its sender dies. The node that took it in is not restarted: it catches
up from the log of the next leader, makes checkpoints, and is killed. Only the simulation cuts a way so exactly."""
from simulated import Simulated

# More than entries of a moment take, and less than the ballast in a snapshot.
_SNAPSHOT_BYTES_MIN = 16_000
# The slot is taken until the node has given up waiting for the rest.
_GIVEN_UP_WITHIN_S = 20.0


def checkpoints(stage: Simulated, node: int) -> int:
    return stage.said(node).count(f'checkpoint group="{stage.group}"')


def strike(stage: Simulated) -> dict[str, object]:
    node = stage.pick_but_keeper()
    sender, keeper = (other for other in stage.ids if other != node)
    stage.hand_over(sender)
    # Both slots of the node are whole; then the sender purges what the node lacks.
    stage.hold(2.5, 3)
    before = stage.snapshots(node)
    stage.cut_between([node], [sender, keeper])
    stage.hold(4, 5)

    stage.heal()
    stage.cut_within(sender, node, _SNAPSHOT_BYTES_MIN)
    stage.hold(0.05, 0.2)
    stage.kill(sender)
    stage.heal()
    stage.wait_ready(node, keeper)
    is_from_log = stage.snapshots(node) == before

    made = checkpoints(stage, node)
    stage.until(f"node {node} makes checkpoints again", lambda: checkpoints(stage, node) > made, _GIVEN_UP_WITHIN_S)
    stage.hold(0, 1.5)
    stage.kill(node)
    stage.harvest(node)
    stage.start(node, sender)
    stage.wait_ready()
    stage.confirm(is_from_log, f"node {node} caught up without a snapshot")
    return {"node": node, "sender": sender}
