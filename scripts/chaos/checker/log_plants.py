"""Violations that are planted into the logs and the files of the end: into all dumps alike, unless it is that they
differ; and what makes a run weak.
"""
from __future__ import annotations

from typing import Any, Callable

from .plants import SLOT, Hand, plant
from .simulate import Record, Run


def _in_all(run: Run, change: Callable[[list[Record]], list[Record]]) -> None:
    for name, records in run.logs.items():
        run.logs[name] = change(records)


def _append(run: Run, *decisions: Record) -> None:
    """Adds decisions of the region at the end of the last dumps, an entry each."""
    of_region = [record for record in run.logs[1, 1] if _group(record) == "eu"]
    last = of_region[-1]
    for (node, nth), records in list(run.logs.items()):
        if nth == 1:
            at = max(at for at, record in enumerate(records) if _group(record) == "eu") + 1
            added = [{"index": last["index"] + 1 + more, "term": 1, "committed": True,
                      "time_us": last["time_us"] + more, "resource": "wide", **decision}
                     for more, decision in enumerate(decisions)]
            run.logs[node, nth] = records[:at] + added + records[at:]


def _group(record: Record) -> str:
    return "global" if record["resource"] == "all" else "eu"


def _granted(lease: str, token: int, key: str | None = None, load: int = 1, **what: Any) -> Record:
    return {"decision": "granted", "lease": f"eu.log-{lease}", "request": key or f"key-{lease}", "load": load,
            "fencing_token": 1_000_000 + token, "waited_us": 0, **what}


def _ended(lease: str, state: str = "released", **what: Any) -> Record:
    return {"decision": "ended", "lease": f"eu.log-{lease}", "state": state, "refunded": {}, "debited": {}, **what}


def _told(run: Run, want: Callable[[Record], bool]) -> Record:
    """A decision of the first dumps about a lease that a client was told."""
    told = {record["lease"] for records in run.histories.values() for record in records
            if record.get("outcome") == "ok" and record.get("state") == "held" and record.get("index")}
    first = run.logs[1, 0]
    return next(record for record in first[len(first) // 4:] if record.get("lease") in told and want(record))


@plant("log-pause", "a grant during a pause")
def _(run: Run) -> None:
    _append(run, {"decision": "paused", "remaining_ms": 1_000, "cause": "throttled"}, _granted("a", 1))


@plant("agree", "a node with another token")
def _(run: Run) -> None:
    nth = next(at for at, record in enumerate(run.logs[2, 0]) if record["decision"] == "granted" and at > 100)
    record = run.logs[2, 0][nth]
    run.logs[2, 0][nth] = record | {"fencing_token": record["fencing_token"] + 1}


@plant("agree", "a node that lacks an entry")
def _(run: Run) -> None:
    gone = run.logs[3, 1][200]["index"]
    run.logs[3, 1] = [record for record in run.logs[3, 1] if record["index"] != gone or _group(record) != "eu"]


@plant("agree", "a node with the decisions of an entry in another order")
def _(run: Run) -> None:
    records = run.logs[1, 1]
    nth = next(at for at in range(50, len(records)) if records[at]["index"] == records[at - 1]["index"])
    records[nth - 1], records[nth] = records[nth], records[nth - 1]


@plant("agree", "an entry with another term")
def _(run: Run) -> None:
    run.logs[2, 1][300] = run.logs[2, 1][300] | {"term": 2}


@plant("told", "a grant that is in no log")
def _(run: Run) -> None:
    # Of a resource for which nobody waits.
    gone = _told(run, lambda record: record["resource"] == "wide" and record["decision"] == "granted")["lease"]
    _in_all(run, lambda records: [record for record in records if record.get("lease") != gone])


@plant("told", "a place that is in no log")
def _(run: Run) -> None:
    _tell_place(run, _last_index(run))


def place_in_a_gap(run: Run) -> None:
    """No violation: a node has repeated the call, and the entry of its first try is in no dump."""
    index = _last_index(run) + 10
    run.logs[1, 2] = [{"index": index, "term": 1, "committed": True, "time_us": 90_000_000_000, "resource": "wide",
                       **_granted("b", 1)}]
    _tell_place(run, index)


def _last_index(run: Run) -> int:
    return max(record["index"] for record in run.logs[1, 1] if _group(record) == "eu" and record["committed"])


def _tell_place(run: Run, index: int) -> None:
    Hand(run, SLOT).acquire(10, 20, "a", {"lease": "eu.log-a", "state": "waiting", "index": index})


@plant("told", "a grant to another key")
def _(run: Run) -> None:
    lease = _told(run, lambda record: record["decision"] == "granted")["lease"]
    _in_all(run, lambda records: [record | {"request": "another"} if record.get("lease") == lease and
                                  "request" in record else record for record in records])


@plant("told", "a release that is another end in the log")
def _(run: Run) -> None:
    lease = _told(run, lambda record: record.get("state") == "released" and _is_told_released(run, record))["lease"]
    _in_all(run, lambda records: [record | {"state": "lapsed"} if record.get("lease") == lease and
                                  record["decision"] == "ended" else record for record in records])


@plant("told", "a release that is in no log")
def _(run: Run) -> None:
    # Of a resource that has room for one that stays held.
    lease = _told(run, lambda record: record["resource"] == "wide" and record.get("state") == "released" and
                  _is_told_released(run, record))["lease"]
    _in_all(run, lambda records: [record for record in records if record.get("lease") != lease or
                                  record["decision"] != "ended"])


@plant("left", "a second more than is left, of a lease that is released in time")
def _(run: Run) -> None:
    lease = _told(run, lambda record: record["resource"] == "wide" and record.get("state") == "released")["lease"]
    for client, records in run.histories.items():
        run.histories[client] = [record | {"expires_in_ms": record["expires_in_ms"] + 1_000}
                                 if record.get("lease") == lease and "expires_in_ms" in record else record for record in records]


def read_across_a_gap(run: Run, age_ms: int = 700) -> None:
    """A lease with a TTL of 10 s has 9 s left after 5 s, and the dumps have a gap behind its grant. By default its age shows
    that it was deferred after 0.3 s."""
    hand = Hand(run, {"slots": {"kind": "concurrency", "quota": 9}})
    hand.held(10, 20, "a", 1_000_001, left_ms=10_000)
    hand.look(5_010, 5_020, "a", "held", token=1_000_001, expires_in_ms=9_000, granted_ago_ms=age_ms)
    hand.held(6_010, 6_020, "b", 1_000_002, left_ms=10_000)
    start_us = max(record["time_us"] for record in run.logs[1, 1])
    _append(run, _granted("a", 1, resource="by-hand", time_us=start_us + 15_000) | {"lease": "eu.hand-a"})
    later = {"index": _last_index(run) + 5, "term": 1, "committed": True, "time_us": start_us + 6_015_000}
    run.logs[1, 2] = [later | _granted("b", 2, resource="by-hand") | {"lease": "eu.hand-b"}]


@plant("left", "four seconds more than are left, from a stale clock, behind a gap of the dumps")
def _(run: Run) -> None:
    read_across_a_gap(run, age_ms=1_000)


def late_after_recharges(run: Run, recharges: int = 2) -> None:
    """Each of two windows has its one grant. The first is delivered 2 s late, together with the second."""
    limit = {"kind": "rate", "algorithm": "sliding_window", "quota": 1, "window_ms": 1_500, "cost": "one"}
    hand = Hand(run, {"rpm": limit})
    hand.acquire(10, 3_000, "a", hand.shown("a", 1_000_001, 57_000) | {"granted_ago_ms": 2_000})
    hand.acquire(2_900, 3_010, "b", hand.shown("b", 1_000_002, 59_900) | {"granted_ago_ms": 0})
    of_lease = {"resource": "by-hand", "lease": "eu.hand-a"}
    steps = [{"decision": kind, "units": {"rpm": 1}} for kind in ("deferred", "recharged")] * recharges
    _append(run, *(decision | of_lease for decision in (_granted("a", 1), *steps)))


@plant("delivery", "a late grant that the server should have recharged a second time")
def _(run: Run) -> None:
    late_after_recharges(run, recharges=1)


def repeated_after_delivery(run: Run, is_deferred: bool = True) -> None:
    """A client repeats an acquire whose grant it has received. An earlier grant is delivered in its place."""
    limit = {"kind": "rate", "algorithm": "sliding_window", "quota": 1, "window_ms": 1_500, "cost": "one"}
    hand = Hand(run, {"rpm": limit})
    hand.acquire(10, 2_520, "a", hand.shown("a", 1_000_001, 58_000) | {"granted_ago_ms": 0})
    hand.acquire(2_000, 2_010, "b", hand.shown("b", 1_000_002, 60_000) | {"granted_ago_ms": 0})
    hand.acquire(2_500, 4_100, "b", hand.shown("b", 1_000_002, 59_000) | {"granted_ago_ms": 0})
    steps = [("a", _granted("a", 1)), ("a", {"decision": "deferred", "units": {"rpm": 1}}), ("b", _granted("b", 2))]
    steps += [("b", {"decision": "deferred", "units": {"rpm": 1}}), ("a", {"decision": "recharged"})] * is_deferred
    _append(run, *(decision | {"resource": "by-hand", "lease": f"eu.hand-{name}"} for name, decision in steps))


@plant("delivery", "a late grant beside one that was repeated, but not refunded")
def _(run: Run) -> None:
    repeated_after_delivery(run, is_deferred=False)


@plant("refused", "a lease of a key that was refused")
def _(run: Run) -> None:
    Hand(run, SLOT).acquire(10, 20, "a", {"code": "no-quorum", "status": 503}, "refused")
    _append(run, _granted("a", 1, resource="by-hand"))


def _is_told_released(run: Run, record: Record) -> bool:
    return any(one.get("lease") == record["lease"] and one.get("state") == "released" and "index" in one and
               one.get("outcome") == "ok" for records in run.histories.values() for one in records)


@plant("log-held", "four of three slots")
def _(run: Run) -> None:
    _append(run, *(_granted(str(nth), nth, resource="slots") for nth in range(4)))


@plant("log-held", "loads beyond the units")
def _(run: Run) -> None:
    _append(run, _granted("a", 1, resource="heavy", load=6), _granted("b", 2, resource="heavy", load=4),
            _ended("a", resource="heavy"), _granted("c", 3, resource="heavy", load=7))


@plant("log-held", "the quota of before, after it was lowered twice and a change stayed unknown")
def _(run: Run) -> None:
    hand = Hand(run, {"slots": {"kind": "concurrency", "quota": 2}})
    for key, quota, answer in (("a", 1, {"version": 2}), ("b", 1, {"version": 2}), ("c", 2, {})):
        hand.call(10, 20, "patch", {"resource": "by-hand", "key": key, "limits": {"slots": {"quota": quota}}}, answer, "ok" if answer else "unknown")
    _append(run, *({"decision": "limits_changed", "version": version, "resource": "by-hand"} for version in (1, 2)),
            _granted("a", 1, resource="by-hand"), _granted("b", 2, resource="by-hand"))


@plant("log-rate", "more than the window has")
def _(run: Run) -> None:
    _append(run, *(_granted(str(nth), nth, resource="window", load=4) for nth in range(6)))


@plant("log-rate", "a bucket that is emptied twice")
def _(run: Run) -> None:
    _append(run, *(_granted(str(nth), nth, resource="bucket", load=4) for nth in range(4)))


@plant("log-rate", "more than was given back is granted again")
def _(run: Run) -> None:
    _append(run, *(_granted(str(nth), nth, resource="window", load=5, time_us=90_000_000_000) for nth in range(4)),
            _ended("0", resource="window", refunded={"rpm": 2}, time_us=90_000_000_001),
            _granted("5", 5, resource="window", load=3, time_us=90_000_000_002))


@plant("log-token", "a lower token")
def _(run: Run) -> None:
    _append(run, _granted("a", 5), _granted("b", 4))


@plant("log-token", "the same token")
def _(run: Run) -> None:
    _append(run, _granted("a", 5), _granted("b", 5))


@plant("log-once", "a lease that is granted twice")
def _(run: Run) -> None:
    _append(run, _granted("a", 1), _granted("a", 2))


@plant("log-once", "a lease that ends twice")
def _(run: Run) -> None:
    _append(run, _granted("a", 1), _ended("a"), _ended("a", "expired"))


@plant("log-once", "a grant after the end")
def _(run: Run) -> None:
    _append(run, {"decision": "queued", "lease": "eu.log-a", "request": "key-a"}, _ended("a", "cancelled"),
            _granted("a", 1))


@plant("log-once", "two leases of one key")
def _(run: Run) -> None:
    _append(run, _granted("a", 1, key="same"), _ended("a"), _granted("b", 2, key="same"))


@plant("log-expiry", "a lease that expires early")
def _(run: Run) -> None:
    Hand(run, SLOT).acquire(10, None, "a", {}, ttl_ms=60_000)
    _append(run, _granted("a", 1, resource="by-hand"), _ended("a", "expired", resource="by-hand"))


@plant("log-expiry", "a wait that runs out early")
def _(run: Run) -> None:
    Hand(run, SLOT).acquire(10, None, "a", {}, wait_ms=5_000)
    queued = {"decision": "queued", "lease": "eu.log-a", "request": "key-a", "resource": "by-hand"}
    _append(run, queued, _ended("a", "timed_out", resource="by-hand"))


@plant("log-idle", "a slot that nobody gets")
def _(run: Run) -> None:
    Hand(run, SLOT).acquire(10, None, "a", {}, wait_ms=5_000)
    queued = {"decision": "queued", "lease": "eu.log-a", "request": "key-a", "resource": "by-hand"}
    _append(run, {"decision": "limits_changed", "version": 1, "resource": "by-hand"}, queued)


@plant("verify", "a breach")
def _(run: Run) -> None:
    run.verdicts[2, 1][0]["breaches"] = 1


@plant("verify", "a breach of the global group")
def _(run: Run) -> None:
    run.verdicts[3, 0][1] |= {"breaches": 2, "first_breaches": [{"index": 7, "resource": "all", "detail": "3 of 2"}]}


@plant("final", "different states")
def _(run: Run) -> None:
    run.final["digests"]["eu"]["3"] = "another"


@plant("final", "no leader")
def _(run: Run) -> None:
    del run.final["leaders"]["global"]


@plant("final", "a node that nothing went through")
def _(run: Run) -> None:
    run.final["through"] = [1, 3]


@plant("final", "a node without a state")
def _(run: Run) -> None:
    del run.final["digests"]["eu"]["1"]


# A run that did little.

@plant("weak", "too few calls that were ok")
def _(run: Run) -> None:
    run.run["notes"]["least_ok"] = 1_000_000


@plant("weak", "a fault that was not confirmed")
def _(run: Run) -> None:
    run.faults.append({"fault": "cut", "at": 1, "until": 2, "confirmed": False, "detail": {}})


@plant("weak", "a limit that was never reached")
def _(run: Run) -> None:
    run.run["notes"]["must_bind"].append("wide")


@plant("weak", "too many unknown outcomes")
def _(run: Run) -> None:
    hand = Hand(run, SLOT)
    for nth in range(400):
        hand.call(10 + nth, None, "acquire", {"resource": "by-hand", "key": f"lost-{nth}", "load": 1, "priority": 5,
                                              "wait_ms": 0, "hold_ms": 0, "ttl_ms": 1}, {})


@plant("weak", "no end")
def _(run: Run) -> None:
    run.final = {}
