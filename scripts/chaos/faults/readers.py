"""Many callers read long lists and the metrics at the leader, without a pause. That is no reason for an election."""
import contextlib
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from stage import Caller, Stage

_RESOURCES = 1_000
_SPEC = {"limits": {f"limit_{nth}": {"kind": "rate", "quota": 10, "window_ms": 1_000} for nth in range(16)}}
_PATHS = ("/metrics", f"/v1/resources?limit={_RESOURCES}") * 8
_ANSWER_S = 30.0


def create(place: str, number: int) -> bool:
    with contextlib.closing(Caller(place)) as caller:
        return bool(caller.said("PUT", f"/v1/resources/read-{number}", _SPEC))


def read(url: str, until: float) -> int:
    """How often it was answered. A node may refuse reads that it has no room for."""
    answers = 0
    while time.monotonic() < until:
        with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=_ANSWER_S) as answer:
            answers += bool(answer.read())
    return answers


def strike(stage: Stage) -> dict[str, object]:
    with ThreadPoolExecutor(len(_PATHS)) as pool:
        place = stage.node(stage.leader()).http
        made = sum(pool.map(lambda number: create(place, number), range(_RESOURCES)))

        leader, before = stage.leader(), stage.terms()
        place, until = stage.node(leader).http, time.monotonic() + stage.random.uniform(2, 4)
        answers = sum(pool.map(lambda path: read(f"http://{place}{path}", until), _PATHS))

    after = stage.terms()
    stage.require(after == before, f"readers at node {leader} have caused an election: terms {before}, then {after}")
    stage.confirm(made > _RESOURCES // 2 and answers > 0, "long answers were read")
    return {"leader": leader, "answers": answers}
