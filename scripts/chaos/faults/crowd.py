"""A node that may open few files gets more idle connections than that. It has to keep descriptors for its log, and to
serve whoever comes next."""
import contextlib
import socket

from stage import Caller, Stage

_FILES = 512
_CONNECTIONS = 800
# For the next file of a log, a checkpoint, and a link to another node.
_SPARE_MIN = 16
_PROMPT_S = 5.0
_LOOKS = 100


def strike(stage: Stage) -> dict[str, object]:
    [node] = stage.pick()
    stage.limit_files(node, _FILES)
    place = stage.node(node).http
    host, port = place.rsplit(":", 1)

    most = 0
    with contextlib.ExitStack() as crowd:
        # A node that accepts no more is found out below.
        with contextlib.suppress(TimeoutError):
            for _ in range(_CONNECTIONS):
                crowd.enter_context(socket.create_connection((host, int(port)), _PROMPT_S))
                most = max(most, stage.open_files(node))
        # All of them fit into the backlog: the node may only now come to accept them.
        for _ in range(_LOOKS):
            stage.hold(0.01, 0.02)
            most = max(most, stage.open_files(node))
        newcomer = crowd.enter_context(contextlib.closing(Caller(place, _PROMPT_S)))
        stage.require(bool(newcomer.said("GET", "/healthz")), f"node {node} does not answer beside idle connections")
    stage.require(most <= _FILES - _SPARE_MIN, f"node {node} had {most} of {_FILES} files open")

    stage.limit_files(node, None)
    stage.confirm(most > _FILES // 2, f"node {node} took the connections")
    return {"node": node, "files": most}
