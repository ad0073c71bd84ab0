"""Steps of a node's work. Within each, a node stands still at that step; after it, what was begun has to come to its end."""
from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from simulated import Simulated

# So many calls change the file of checkpoints in every checkpoint, and in every snapshot.
_CHECKPOINT_STEPS = 6


@contextmanager
def election(stage: Simulated) -> Iterator[int]:
    """A vote is to be written or synced, or the first entry of the new leader."""
    leader = stage.leader()
    voter = stage.random.choice(stage.others(leader))
    stage.kill(leader)
    # What was on its way is written by then, and nobody asks for votes yet.
    time.sleep(0.1)
    stage.stop_at(voter, stage.log, nth=stage.random.randint(1, 4))
    stage.start(leader)
    yield voter


@contextmanager
def append(stage: Simulated) -> Iterator[int]:
    yield stage.stop_at(stage.leader_or_any(), stage.log, nth=stage.random.randint(1, 2))


@contextmanager
def grant_not_told(stage: Simulated) -> Iterator[int]:
    yield stage.stop_at(stage.leader_or_any(), "connection", '"state":"held"')


@contextmanager
def place_not_told(stage: Simulated) -> Iterator[int]:
    yield stage.stop_at(stage.leader_or_any(), "connection", '"state":"waiting"')


@contextmanager
def checkpoint(stage: Simulated) -> Iterator[int]:
    node = stage.pick_but_keeper()
    with stage.stopping(node, "/state/", nth=stage.random.randint(1, _CHECKPOINT_STEPS)):
        call = stage.begin_checkpoint(node)
    yield node
    call.close()


@contextmanager
def purge(stage: Simulated) -> Iterator[int]:
    """A checkpoint is whole, and the mark is written that comes before the purge."""
    node = stage.pick_but_keeper()
    stage.checkpoint(node)
    with stage.stopping(node, "/mark", nth=stage.random.randint(1, 4)):
        call = stage.begin_checkpoint(node)
    yield node
    call.close()


def _in_a_snapshot(stage: Simulated) -> tuple[int, int]:
    """The sender, and the receiver, which stands still."""
    sender, receiver = stage.random.sample(stage.ids[:-1], 2)
    stage.send_snapshot(sender, receiver, lambda: stage.stop_at(receiver, "/state/", nth=stage.random.randint(1, _CHECKPOINT_STEPS)))
    return sender, receiver


@contextmanager
def snapshot_sent(stage: Simulated) -> Iterator[int]:
    sender, receiver = _in_a_snapshot(stage)
    stage.pause(sender)
    stage.resume(receiver)
    yield sender


@contextmanager
def snapshot_received(stage: Simulated) -> Iterator[int]:
    yield _in_a_snapshot(stage)[1]


@contextmanager
def start(stage: Simulated) -> Iterator[int]:
    [node] = stage.pick()
    stage.stop_in_a_restart(node)
    yield node


@contextmanager
def creation(stage: Simulated) -> Iterator[int]:
    """The claim of a name is to be written, or its resource."""
    node, name = stage.leader_or_any(), f"new-{time.monotonic_ns()}"
    put = ("PUT", f"/v1/resources/{name}", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}, name)
    with stage.stopping(node, "/wal/", name, stage.random.randint(1, 2)):
        call = stage.begin_call(node, *put)
    yield node
    call.close()
    statuses = stage.ask(*put)[0], stage.ask("GET", put[1])[0]
    stage.require(statuses == (201, 200), f"{name} was put again with its key, and looked at: {statuses}")


@contextmanager
def change_of_members(stage: Simulated) -> Iterator[int]:
    """An entry is to be written that has the new node: as a learner, half way to a vote, or as a voter."""
    (node, old), new = stage.pick(2), stage.stranger()
    words = ("replace-node", "--id", str(old), "--with", str(new))
    stage.kill(old)
    stage.describe_and_start(new)
    with stage.stopping(node, "/wal/", stage.node(new).peer, stage.random.randint(1, 6)):
        command = stage.begin_command(*words)
    yield node
    if command.wait():
        stage.insist(*words)
    stage.leave(old)


STEPS = (election, append, grant_not_told, place_not_told, checkpoint, purge, snapshot_sent, snapshot_received, start, creation, change_of_members)
