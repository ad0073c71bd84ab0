"""Every sync of a node takes 20 to 200 ms longer for a while, or every sync of all nodes up to 800 ms.

In half of the cases the leader then pauses, and the other nodes must elect a new one while the disks are still slow."""
import contextlib

from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    if stage.random.random() < 0.5:
        nodes, slow_ms = stage.ids, stage.random.randint(300, 800)
    else:
        nodes, slow_ms = [stage.leader()], stage.random.randint(20, 200)
    with contextlib.ExitStack() as disks:
        for node in nodes:
            disks.enter_context(stage.disk_fault(node, "slow", str(slow_ms)))
        during = stage.hold(2, 6)
        has_election = len(stage.ids) > 1 and stage.random.random() < 0.5
        if has_election:
            leader = stage.leader()
            stage.pause(leader)
            stage.go_on_without(leader)
            stage.resume(leader)
    stage.wait_ready()
    return {"has_election": has_election, "nodes": nodes, "slow_ms": slow_ms, "during_s": during}
