"""Self-tests of the sharing checks. Each builds a small correct run, and one that differs by a violation."""

import json
import tempfile
import unittest
from pathlib import Path

from .. import check
from ..world import MS, S

MINUTE = {"rpm": {"kind": "rate", "algorithm": "fixed_window", "quota": 2, "period": "minute", "cost": "one"}}


def slots(quota, cost="one"):
    return {"slots": {"kind": "concurrency", "quota": quota, "cost": cost}}


def window(quota, window_ms):
    return {"rpm": {"kind": "rate", "quota": quota, "window_ms": window_ms}}


class Run:
    """A history and a log. Every step is one entry and takes 10 ms, and a minute begins at time 0."""

    def __init__(self):
        self.history, self.log, self.leases, self.instances = [], [], {}, []
        self.now, self.index, self.token = S, 0, 0
        self.put("first", slots(1))
        self.decide("first", "limits_changed", version=1)

    def step(self):
        self.now += 10 * MS
        self.index += 1

    def call(self, request, response):
        self.step()
        n = len(self.history)
        self.history.append({"n": n, "at": self.now - MS, **request})
        self.history.append({"n": n, "until": self.now + MS, "outcome": "ok", "index": self.index, **response})

    def decide(self, resource, decision, **fields):
        entry = {"index": self.index, "term": 1, "committed": True, "time_us": self.now // 1_000}
        self.log.append({**entry, "resource": resource, "decision": decision, **fields})

    def put(self, name, limits, **spec):
        self.call({"do": "put", "resource": name, "spec": {"placement": "eu", "limits": limits, **spec}}, {})

    def acquire(self, resource, state, load=1, **fields):
        lease = f"eu.{len(self.leases)}"
        self.leases[lease] = load
        request = {"do": "acquire", "resource": "pool" if "any_of" in fields else resource, "key": lease}
        self.call({**request, "load": load, **fields}, {"lease": lease, "state": state, "resource": resource})
        return lease

    def take(self, resource, **fields):
        """Acquires a lease that is granted at once."""
        lease = self.acquire(resource, "held", **fields)
        self.grant(resource, lease)
        return lease

    def wait(self, *resources, **fields):
        lease = self.acquire(resources[0], "waiting", **fields)
        for resource in resources:
            self.decide(resource, "queued", lease=lease, request=lease)
        return lease

    def grant(self, resource, lease):
        self.token += 1
        self.decide(resource, "granted", lease=lease, request=lease, load=self.leases[lease], fencing_token=self.token)

    def release(self, resource, lease, **refunded):
        self.step()
        self.decide(resource, "ended", lease=lease, state="released", refunded=refunded)

    def report(self):
        notes = {"sharing": {"wall_offset_ns": 0, "instances": {"visitor:*": self.instances}}}
        files = {"run.json": [{"notes": notes}], "history-1.jsonl": self.history, "log-1-1.jsonl": self.log}
        with tempfile.TemporaryDirectory() as directory:
            for name, records in files.items():
                Path(directory, name).write_text("".join(json.dumps(record) + "\n" for record in records))
            return check(Path(directory))


def found_by(name):
    """Makes a test of a function that builds a run: only the named check fails, and only if `bug` is set."""

    def decorate(build):
        def test(self):
            for bug in (False, True):
                run = Run()
                build(run, bug)
                report = run.report()
                failed = [each.name for each in report.checks if each.found]
                self.assertEqual(failed, [name] if bug else [], report.as_text())

        return test

    return decorate


class Lanes(unittest.TestCase):
    @found_by("lane-max")
    def test_the_ceiling_for_other_lanes_applies_to_each_separately(run, bug):
        run.put("r", slots(5), lanes={"*": {"max": {"slots": 1}}})
        run.take("r", lane="a")
        run.take("r", lane="a" if bug else "b")

    @found_by("lane-max")
    def test_a_lane_with_an_entry_inherits_the_ceiling(run, bug):
        run.put("r", slots(5), lanes={"*": {"max": {"slots": 1}}, "a": {"weight": 2}})
        run.take("r", lane="a")
        run.take("r", lane="a" if bug else "b")

    @found_by("lane-max")
    def test_a_ceiling_counts_the_window_less_refunds(run, bug):
        run.put("r", window(20, 1_000), lanes={"a": {"max": {"rpm": 4}}})
        run.take("r", lane="a", load=4)
        run.now += S
        run.release("r", run.take("r", lane="a", load=4), rpm=2)
        run.take("r", lane="a", load=3 if bug else 2)

    @found_by("lane-reserve")
    def test_no_lane_takes_the_reserve_of_another(run, bug):
        run.put("r", slots(2), lanes={"a": {"reserve": {"slots": 1}}})
        run.take("r", lane="b")
        run.take("r", lane="c" if bug else "a")

    @found_by("lane-reserve")
    def test_a_reserve_is_granted_out_of_turn(run, bug):
        run.put("r", slots(2), lanes={"a": {"reserve": {"slots": 1}}})
        run.take("r", lane="b")
        run.wait("r", lane="b", priority=1)
        (run.wait if bug else run.take)("r", lane="a")

    @found_by("lane-fair")
    def test_waiting_lanes_share_by_weight(run, bug):
        run.put("r", slots(1), lanes={"a": {"weight": 3}})
        held = run.take("r")
        queues = {lane: [run.wait("r", lane=lane) for _ in range(7)] for lane in "ab"}
        for lane in "abababab" if bug else "aaabaaab":
            run.release("r", held)
            run.grant("r", held := queues[lane].pop(0))


class Templates(unittest.TestCase):
    @found_by("instance")
    def test_a_change_reaches_an_existing_instance(run, bug):
        run.put("user:*", slots(2))
        run.take("user:1")
        run.call({"do": "patch", "resource": "user:*", "limits": {"slots": {"quota": 1}}}, {})
        run.take("user:1" if bug else "user:2")

    @found_by("instance")
    def test_a_change_with_an_unknown_outcome_may_have_happened(run, bug):
        run.put("user:*", slots(1))
        patch = {"do": "patch", "resource": "user:*", "limits": {"slots": {"quota": 2}}}
        run.call(patch, {"outcome": "refused" if bug else "unknown"})
        run.take("user:1")
        run.take("user:1")

    @found_by("instance")
    def test_an_override_applies_until_it_is_deleted(run, bug):
        run.put("user:*", slots(1))
        run.put("override of user:1", slots(3))
        run.take("user:1")
        run.take("user:1")
        if bug:
            run.put("override of user:1", {})
        run.take("user:1")

    @found_by("instance")
    def test_eviction_loses_no_usage(run, bug):
        run.put("guest:*", window(1, 100_000))
        run.release("guest:1", run.take("guest:1"))
        run.now += (70 if bug else 100) * S
        run.take("guest:1")

    @found_by("eviction")
    def test_an_idle_instance_is_evicted_within_a_minute(run, bug):
        run.put("visitor:*", slots(1))
        run.release("visitor:1", run.take("visitor:1"))
        run.now += (61 if bug else 59) * S
        run.take("first")
        run.instances.append("visitor:1")


class Periods(unittest.TestCase):
    @found_by("period-max")
    def test_the_counter_resets_only_when_a_minute_begins(run, bug):
        run.put("r", MINUTE)
        for second in (1, 2, 59 if bug else 61, 62):
            run.now = second * S
            run.take("r")

    @found_by("period-max")
    def test_the_counter_resets_once_per_minute(run, bug):
        run.put("r", MINUTE)
        for second in (58, 59, 61, 62, 119 if bug else 121):
            run.now = second * S
            run.take("r")

    @found_by("period-reset")
    def test_the_reset_happens(run, bug):
        run.put("r", MINUTE)
        for second in (1, 2) if bug else (1, 2, 61, 62):
            run.now = second * S
            run.take("r")
        run.now = 75 * S
        run.call({"do": "acquire", "resource": "r"}, {"outcome": "refused", "code": "limit-exceeded"})
        run.take("first")


class Pools(unittest.TestCase):
    @staticmethod
    def fill(run):
        run.put("a", slots(1))
        run.put("b", slots(1))
        return run.take("a"), run.take("b")

    @found_by("pool")
    def test_the_first_member_that_can_grant_does(run, bug):
        run.put("a", slots(1))
        run.put("b", slots(1))
        run.take("b" if bug else "a", any_of=["a", "b"])

    @found_by("pool")
    def test_a_request_waits_in_every_queue(run, bug):
        Pools.fill(run)
        run.wait(*("a" if bug else "ab"), any_of=["a", "b"])

    @found_by("pool")
    def test_the_other_places_vanish_with_the_grant(run, bug):
        _, held = Pools.fill(run)
        lease = run.wait("a", "b", any_of=["a", "b"])
        run.release("b", held)
        run.grant("b", lease)
        if not bug:
            run.decide("a", "withdrawn", lease=lease)

    @found_by("pool")
    def test_a_free_member_grants_its_waiter_unless_it_is_paused(run, bug):
        _, held = Pools.fill(run)
        run.wait("a", "b", any_of=["a", "b"])
        if not bug:
            run.decide("b", "paused", cause="manual", remaining_ms=None)
        run.release("b", held)

    @found_by("pool")
    def test_a_request_overtakes_no_waiter(run, bug):
        run.put("a", slots(2, "load"))
        run.put("b", slots(2, "load"))
        run.take("a")
        run.wait("a", load=2)
        run.take("a" if bug else "b", any_of=["a", "b"])


class Coverage(unittest.TestCase):
    def test_a_check_that_examines_nothing_fails_the_run(self):
        run = Run()
        run.take("first")
        self.assertIn("pool examined no grants", run.report().weak)
