"""A node is killed while it creates resources in another region, each of which has come to another step. Nobody tries again. Two minutes later each
name has its resource, or is free. Only the simulation has the time for that."""
import contextlib
import time

from call import Caller
from simulated import Simulated

_LIMITS = {"slots": {"kind": "concurrency", "quota": 1}}
_NAMES = 16
_BROKEN_WITHIN_S = 60.0
# A claim is abandoned after a minute, and claims are looked at once a minute.
_SWEPT_S = 125


def strike(stage: Simulated) -> dict[str, object]:
    here, there = stage.random.sample(sorted(stage.regions), 2)
    node = stage.random.choice(stage.regions[here])
    # The kill may come before the first claim.
    left = stage.until("a name is claimed that has no resource", lambda: _break_off(stage, node, there), _BROKEN_WITHIN_S)
    time.sleep(_SWEPT_S)
    still = _claimed(stage, node, there, left)
    stage.require(not still, f"after {_SWEPT_S} s {still} are still claimed for {there}, where they are not")
    return {"node": node, "region": there, "left": len(left)}


def _break_off(stage: Simulated, node: int, there: str) -> list[str]:
    """The names that are left claimed without a resource."""
    paths = [f"/v1/resources/broken-{time.monotonic_ns()}-{nth}" for nth in range(_NAMES)]
    with contextlib.ExitStack() as calls:
        for path in paths:
            calls.callback(stage.begin_call(node, "PUT", path, {"placement": there, "limits": _LIMITS}).close)
            stage.hold(0.01, 0.015)
        stage.kill(node)
    # What it has sent is carried out meanwhile.
    stage.hold(3, 5)
    stage.start(node)
    stage.wait_ready()

    return _claimed(stage, node, there, [path for path in paths if stage.ask("GET", path)[0] == 404])


def _claimed(stage: Simulated, node: int, region: str, paths: list[str]) -> list[str]:
    """No call shows a claim. But while its region is cut off, only of a name that is free can a node say that there is no such resource."""
    def is_free(path: str) -> bool:
        with contextlib.suppress(OSError), contextlib.closing(Caller(stage.node(node).http, 1.0)) as caller:
            return caller.call("GET", path)[0] == 404
        return False

    stage.cut_regions([stage.node(stage.regions[region][0]).region])
    stage.until("the global group goes on", lambda: is_free("/v1/resources/never-made"), 20.0)
    claimed = [path for path in paths if not is_free(path)]
    stage.heal()
    stage.wait_ready()
    return claimed
