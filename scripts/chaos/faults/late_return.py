"""The leader is killed, and whoever waited there needs longer than 15 s to find another node. Nobody could be heard between two leaders, so a
new one keeps every place for 28 s. Only the simulation has the time for that."""
import dataclasses

from call import Caller
from stage import Stage
from workload import Resource

_LINE = Resource("late", "", {"slots": {"kind": "concurrency", "quota": 1}})
_CALL_S = 5.0


def strike(stage: Stage) -> dict[str, object]:
    leader = stage.leader()
    line = dataclasses.replace(_LINE, placement=stage.group)
    stage.change("put", f"/v1/resources/{line.name}", line.name, f"put-{line.name}", line.spec())
    there = Caller(stage.node(leader).http, _CALL_S)

    def acquire(**asks: int) -> str:
        path = f"/v1/resources/{line.name}/acquire"
        return str(stage.until("the leader answers", lambda: there.said("POST", path, asks).get("id"), 10.0))

    leases = [acquire(ttl_ms=60_000), acquire(wait_ms=60_000, hold_ms=0)]
    stage.kill(leader)
    away = stage.hold(15.1, 18)
    elsewhere = Caller(stage.node(next(node for node in stage.ids if node != leader)).http, _CALL_S)
    states = [stage.until("a node answers", lambda lease=lease: elsewhere.said("GET", f"/v1/leases/{lease}").get("state"), 10.0) for lease in leases]
    stage.require(states == ["held", "waiting"], f"after {away} s the lease is {states[0]}, and the place behind it is {states[1]}")
    for lease in reversed(leases):
        elsewhere.said("POST", f"/v1/leases/{lease}/release", {})

    stage.start(leader)
    stage.wait_ready(leader)
    return {"leader": leader, "away_s": away}
