"""The last node of the version before is upgraded, and the feature level rises under load. After that a node that comes back as that version has to
say so, and end."""
from stage import OLDER_LEVEL, Stage

_WITHIN_S = 30.0
_REFUSED = 78


def level(stage: Stage, node: int) -> int:
    return int(stage.nodes.get(stage.node(node), "/v1/cluster")[1]["groups"][stage.group]["feature_level"])


def upgrade(stage: Stage, node: int) -> None:
    stage.nodes.older.remove(node)
    stage.start(node)
    stage.wait_ready(node)
    stage.until("the level has risen", lambda: all(level(stage, each) > OLDER_LEVEL for each in stage.ids), _WITHIN_S)


def strike(stage: Stage) -> dict[str, object]:
    if stage.nodes.older:
        [node] = stage.nodes.older
        stage.hand_over(node)
        stage.hold(0.5, 2)
        stage.require(level(stage, node) == OLDER_LEVEL, f"the group is not at the level of node {node}")
        stage.kill(node)
        upgrade(stage, node)
        return {"node": node, "case": "upgraded"}

    [node] = stage.pick()
    stage.kill(node)
    stage.nodes.older.add(node)
    stage.start(node)
    code = stage.exit_code(node, _WITHIN_S)
    stage.require(code == _REFUSED, f"node {node} of an older version has ended with {code}, not with {_REFUSED}")
    upgrade(stage, node)
    return {"node": node, "case": "refused"}
