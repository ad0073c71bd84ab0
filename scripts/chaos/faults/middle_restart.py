"""The leader reaches one other node only, and a third asks that one for its vote. Then the one between them is killed, is back
at once, and does not reach the leader any more, who still believes in its majority. It must not contradict what the others
decide from then on."""
import time

from call import Caller
from stage import Stage
from workload import FRESH

# The others have a leader by then, or the one that was cut off knows that it is none.
_DECIDED_MAX_S = 1.0


def strike(stage: Stage) -> dict[str, object]:
    leader = stage.leader()
    middle, apart = stage.random.sample(stage.others(leader), 2)
    old, new = (Caller(stage.node(node).http, _DECIDED_MAX_S) for node in (leader, apart))
    asks = {"ttl_ms": 60_000}
    lease = stage.until("a lease is granted", lambda: old.said("POST", f"/v1/resources/{FRESH.name}/acquire", asks).get("id"), 10.0)
    # The first look takes an entry, which says that its caller is there.
    old.said("GET", f"/v1/leases/{lease}")

    stage.cut_between([leader], [apart])
    stage.hold(0.6, 1.5)
    stage.kill(middle)
    stage.cut_between([leader], [middle])
    away = stage.hold(0, 0.03)
    stage.start(middle)
    until, released = time.monotonic() + _DECIDED_MAX_S, False
    while not released and time.monotonic() < until:
        released = new.said("POST", f"/v1/leases/{lease}/release", {}).get("state") == "released"
        time.sleep(0.001)
    seen = old.said("GET", f"/v1/leases/{lease}").get("state")
    stage.require(not released or seen != "held", f"node {leader} says of {lease} that it is held, after its release")

    stage.hold(0.5, 1.5)
    stage.confirm_drops()
    stage.heal()
    stage.wait_ready()
    return {"leader": leader, "middle": middle, "apart": apart, "away_s": away, "released": released, "seen": seen}
