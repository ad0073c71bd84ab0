"""A file of one node is damaged while it is down: bits flipped, cut, zeroed, or an old copy put back.

The damage must be noticed: the node does not start (exit code 78), or it is repaired and a node says so. Silence is right
only where the folder adds up to the same state as before: an older checkpoint, bytes that are no longer in use. What does
not start gets its files back as they were, which is a node that was down for longer."""
import re
import shutil

from damage import DAMAGES, adds_up_to, damage
from stage import Stage

_DECIDED_WITHIN_S = 30.0
_REFUSED = 78
_OF_ITSELF = "is damaged|was torn|cannot be read|is not used|no checkpoint can be read|this node has lost entries"


def notices(stage: Stage, node: int) -> int:
    """How often the node, or a leader, has said that it was damaged."""
    of_another = rf"a follower has lost entries.* node={node}\b"
    return sum(len(re.findall(_OF_ITSELF if each == node else of_another, stage.said(each))) for each in stage.ids)


def strike(stage: Stage) -> dict[str, object]:
    kind, way = stage.deal("damages", DAMAGES)
    if kind == "checkpoints":
        # The keeper may be asked for its state. It makes a checkpoint then, and its dump begins there.
        stage.harvest(stage.ids[-1])

    node = stage.pick_but_keeper()
    data = stage.nodes.data_of(node)
    old, whole, damaged = (stage.folder / name for name in ("old", "whole", "damaged"))
    stage.pause(node)
    shutil.copytree(data, old)
    stage.resume(node)
    stage.hold(0.5, 1)

    stage.kill(node)
    shutil.copytree(data, whole)
    what = damage(stage.random, data, old, kind, way)
    shutil.copytree(data, damaged)

    before = notices(stage, node)
    stage.start(node)
    has_ended = stage.until(f"node {node} has decided", lambda: stage.verdict(node), _DECIDED_WITHIN_S) == "ended"
    if has_ended:
        code = stage.exit_code(node, 1)
        stage.require(code == _REFUSED, f"node {node} has ended with {code} with a damaged {kind}, not with {_REFUSED}")
        stage.go_on_without(node)
        shutil.rmtree(data)
        shutil.copytree(whole, data)
        stage.start(node)
    stage.wait_ready(node)

    end = "refused" if has_ended else "reported" if notices(stage, node) > before else "without effect"
    if end == "without effect":
        was, now = (adds_up_to(stage.nodes.binary, folder) for folder in (whole, damaged))
        stage.require(was == now, f"nobody has noticed that node {node} is damaged, {what}: it had {was}, and has {now}")
    for folder in (old, whole, damaged):
        shutil.rmtree(folder)
    stage.confirm(what != "", f"a file of the kind {kind} was damaged")
    return {"node": node, "way": way, "what": what, "case": f"{kind} {end}"}
