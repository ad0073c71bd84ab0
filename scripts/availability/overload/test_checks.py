"""Plants each missed target and each violation in a record, and requires the checks to find it."""

from __future__ import annotations

import queue
import threading
import time
import unittest
from collections import Counter
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from .. import shedding
from . import outages, replay, schedule, targets
from .cases import CHOICES, WARM_UP_S, Case, draw
from .outages import Report
from .protocol import Call, Plan, Result
from .record import Ended, Period, Probe, Record, Snapshot
from .verdict import Verdict

SURGE = Case(1)
LOOP = draw(1, event="retry_loop")
STANDING = Snapshot(held=["a", "b"], waiting=["c", "d"], terms={"home": 1, "global": 1})


def call(stream: str, at: float, outcome: Any = "granted", took: float = 0.01, **fields: Any) -> Ended:
    resource = {"load": "main", "lane": "main", "paused": "main", "resource": "other"}.get(stream, stream)
    return Ended(stream, resource, at, outcome, at, at + took, at + took)._replace(**fields)


def record(*calls: Ended, **fields: Any) -> Record:
    counted = {"main": 10**6, "other": 10**6}
    granted = sum(each.is_granted and each.resource in counted for each in calls)
    return replace(Record(10, list(calls), STANDING, STANDING, busy=1, counted=counted, granted=granted), **fields)


def steady(*more: Ended, bad: range = range(0), outcome: str = "failed", took: float = 0.01, **fields: Any) -> Record:
    """Returns a record with ten calls a second. Those whose numbers are `bad` have this outcome and duration."""
    calls = [call("load", n / 10, outcome, took) if n in bad else call("load", n / 10) for n in range(480)]
    return record(*calls, call("lane", 9.99, took=0.02), *more, **fields)


def beside_loop(took: float, outcome: str = "granted", **fields: Any) -> Record:
    return steady(call("loop", 0, "rejected"), *(call("resource", at, outcome, took) for at in range(3)), **fields)


class Targets(unittest.TestCase):
    def assert_misses(self, text: str | None, case: Case, run: Record, **references: Record) -> None:
        """Requires that only the figure with this text is missed, or none."""
        figures = targets.judge(case, run, **{"oracle": beside_loop(0.01, busy=0.25)} | references)
        missed = [figure.text for _, figure in figures if not figure.is_met]
        self.assertEqual([text and text in each for each in missed], [True] if text else [], missed)

    def test_calls_must_succeed_after_the_grace_period(self) -> None:
        self.assert_misses(None, SURGE, steady(bad=range(100, 154)))
        for outcome in ("failed", "rejected", "degraded"):
            self.assert_misses("recovery", SURGE, steady(bad=range(100, 155), outcome=outcome))

    def test_a_late_grant_is_no_success(self) -> None:
        self.assert_misses("recovery", SURGE, steady(bad=range(150, 230), outcome="granted", took=5.1))

    def test_half_of_the_capacity_must_arrive_during_a_mild_surge(self) -> None:
        self.assert_misses(None, SURGE, steady(bad=range(50)))
        self.assert_misses("granted during", SURGE, steady(bad=range(51)))
        self.assert_misses("during the surge", SURGE, steady(bad=range(100), outcome="granted", took=10))
        self.assert_misses(None, replace(SURGE, factor=3), steady(bad=range(100)))

    def test_a_retry_loop_may_slow_another_resource_five_times(self) -> None:
        self.assert_misses(None, LOOP, beside_loop(0.049))
        self.assert_misses("other resource", LOOP, beside_loop(0.051))
        self.assert_misses("other resource", LOOP, beside_loop(0.001, "failed"))

    def test_a_retry_loop_that_loads_no_node_proves_nothing(self) -> None:
        self.assert_misses("no rejection", LOOP, steady(call("resource", 1)))
        self.assert_misses("no node busy", LOOP, beside_loop(0.01, busy=0.3))

    def test_bystanders_keep_their_leases_positions_and_leaders(self) -> None:
        planted: list[tuple[str, list[Ended], dict[str, Any]]] = [
            ("leases: 1", [], {"held": ["a"]}),
            ("leases: 1", [call("holder", -5, "lost")], {}),
            ("positions: 1", [], {"waiting": ["c", "e"]}),
            ("positions: 1", [], {"waiting": ["d", "c"]}),
            ("positions: 1", [call("waiter", -5, "failed")], {}),
            ("elections: 1", [], {"terms": {"home": 1, "global": 2}}),
        ]
        for text, calls, changes in planted:
            run = beside_loop(0.01, after=STANDING._replace(**changes))
            run.calls += calls
            with self.subTest(text):
                self.assert_misses(text, SURGE, run)
                self.assert_misses(text, LOOP, run)
                self.assert_misses(text if "leases" in text else None, replace(SURGE, factor=3), run)
                self.assert_misses(None, replace(SURGE, factor=4), run)

    def test_bystanders_succeed_up_to_three_times_the_capacity(self) -> None:
        def beside_surge(*bad: Ended) -> Record:
            return steady(*bad, *(call("resource", 1) for _ in range(19 - len(bad))))

        for bad in (call("lane", 2, "rejected"), call("resource", 2, "degraded"), call("resource", 2, took=5.1)):
            for factor, text in (2, "bystanders"), (3, "bystanders"), (4, None):
                self.assert_misses(None, replace(SURGE, factor=factor), beside_surge(bad))
                self.assert_misses(text, replace(SURGE, factor=factor), beside_surge(bad, bad))

    def test_acquires_end_within_2_s_after_their_timeout(self) -> None:
        for late, took, text in (100, 6.9, None), (2, 7.1, None), (3, 7.1, "timeout"), (3, float("inf"), "timeout"):
            calls = [call("load", 1, "failed", took if n < late else 5, wait_s=5) for n in range(100)]
            self.assert_misses(text, replace(SURGE, factor=10, call="acquire"), steady(*calls))

    def test_few_calls_without_a_lease_are_granted_later(self) -> None:
        # The rejections of a limit or a budget must not dilute the share.
        rejected = [call(stream, 1, "rejected") for stream in ("paused", "loop") for _ in range(100)]
        for outcome in ("failed", "rejected", "degraded"):
            run = steady(*rejected, bad=range(40), outcome=outcome)
            self.assert_misses(None, SURGE, replace(run, granted=run.granted + 2))
            self.assert_misses("granted later: 3 of 40", SURGE, replace(run, granted=run.granted + 3))

    def test_nodes_that_count_no_grants_prove_nothing(self) -> None:
        self.assert_misses("granted later", SURGE, steady(granted=0))

    def test_only_two_targets_need_the_oracle(self) -> None:
        for case, needs in (SURGE, {"oracle"}), (LOOP, {"oracle", "latency"}):
            run = beside_loop(0.01)
            self.assertEqual(dict(targets.judge(case, run, run)).keys() - dict(targets.judge(case, run)).keys(), needs)

    def test_the_oracle_must_be_undisturbed(self) -> None:
        elected = steady(after=STANDING._replace(terms={"home": 2}))
        for oracle in (record(), steady(bad=range(20)), steady(metrics={shedding.SHED: 1}), elected):
            self.assert_misses("oracle", SURGE, steady(), oracle=oracle)

    def test_health_checks_are_never_shed_and_an_overload_ends(self) -> None:
        self.assert_misses("health checks", SURGE, steady(probes=[Probe(1, 200), Probe(2, 429)]))
        self.assert_misses("still reports", SURGE, steady(metrics={shedding.OVERLOADED: 1}))


class Safety(unittest.TestCase):
    def test_each_violation_is_found(self) -> None:
        planted = {
            "leaked": record(leaked={"main": 1}),
            "two holders": record(call("lock", 1, ended=3), call("lock", 2, ended=4)),
            "in the window": record(*(call("rate", at) for at in (1, 2, 3))),
            "out of order": record(call("load", 1, token=2), call("load", 2, token=1)),
            "acknowledged": record(call("load", 1), counted={"main": 0}),
            "1 degraded leases": record(call("load", 1, "degraded")),
            "{'paused': 1}": record(call("paused", 1, "degraded"), call("paused", 2, "rejected")),
            "paused tenant got 1": record(call("paused", 1), outages=[Period(0, 10)]),
        }
        for text, run in planted.items():
            with self.subTest(text):
                [found] = targets.violations(SURGE, run)
                self.assertIn(text, found)

    def test_only_fast_tokens_within_2_s_may_be_out_of_order(self) -> None:
        for stream, second_at, count in ("load", 2, 0), ("load", 4, 1), ("lock", 2, 1):
            run = record(call(stream, 1, token=2), call(stream, second_at, token=1))
            self.assertEqual(len(list(targets.violations(replace(SURGE, resource="fast"), run))), count)

    def test_a_degraded_lease_is_not_a_grant(self) -> None:
        calls = [call(stream, 1, "degraded", ended=3) for stream in ("load", "lock", "rate", "paused")] * 3
        run = record(*calls, counted={"main": 0}, outages=[Period(0, 10)])
        self.assertEqual(list(targets.violations(SURGE, run)), [])

    def test_grants_are_checked_among_degraded_leases(self) -> None:
        for is_certain, count in (True, 1), (False, 0):
            grants = call("lock", 1, ended=5), call("lock", 3, is_certain=is_certain, ended=4)
            run = record(*grants, call("lock", 2, "degraded"), outages=[Period(0, 10)])
            self.assertEqual(len(list(targets.violations(SURGE, run))), count)

    def test_an_outage_mode_opens_until_2_s_after_an_outage(self) -> None:
        for received, count in (1.9, 1), (2.1, 0), (4.9, 0), (5.1, 1):
            run = record(call("waiter", -5, "degraded", received=received), outages=[Period(2, 3)])
            self.assertEqual(len(list(targets.violations(SURGE, run))), count)

    def test_an_open_outage_mode_lasts_for_its_skip(self) -> None:
        for planted in (call("load", 0, "degraded"), call("paused", 0, is_certain=False)):
            for received, count in (9.4, 0), (9.6, 1):
                run = record(call("load", 4, "degraded"), planted._replace(received=received), outages=[Period(2, 3)])
                self.assertEqual(len(list(targets.violations(SURGE, run))), count)


class Outages(unittest.TestCase):
    FIRST = Report(-9, 1)
    FAILOVER = (FIRST, Report(0.5, None), Report(0.6, 2), Report(0.7, 2), Report(10.1, 2))
    SUSPENSION = Period(0, 10)

    def test_a_log_names_the_leaders_of_a_group(self) -> None:
        lines = ['"home" leading=false', '"global" leader=3 leading=true', '"home" leader=2 leading=false']
        log = "\n".join(f"1970-01-01T00:00:09.5Z  INFO ratequeue_raft::replica: leader group={each}" for each in lines)
        self.assertEqual(list(outages.reports(log, "home", 8)), [Report(1.5, None), Report(1.5, 2)])

    def test_the_only_node_of_the_clients_is_out_while_suspended(self) -> None:
        for leader in (1, 2):
            self.assertEqual(outages.find([Report(-9, leader)], [1], {1: self.SUSPENSION}), [self.SUSPENSION])

    def test_a_suspended_leader_is_an_outage_until_the_election(self) -> None:
        self.assertEqual(outages.find(self.FAILOVER, [1, 2, 3], {1: self.SUSPENSION}), [(0, 0.6), (0.5, 0.6)])
        self.assertEqual(outages.find([self.FIRST], [1, 2, 3], {1: self.SUSPENSION}), [self.SUSPENSION])

    def test_a_suspended_follower_is_no_outage(self) -> None:
        logged = [self.FIRST, Report(10.1, None), Report(10.2, 1)]
        self.assertEqual(outages.find(logged, [1, 2, 3], {2: self.SUSPENSION}), [])

    def test_any_election_is_an_outage(self) -> None:
        self.assertEqual(outages.find(self.FAILOVER, [1, 2, 3], {}), [(0.5, 0.6)])
        reelection = [self.FIRST, Report(1, None), Report(2, None), Report(3, 1)]
        self.assertEqual(outages.find(reelection, [1, 2, 3], {}), [(1, 3)])


class Lag(unittest.TestCase):
    def reach(self, *runs: Record, is_recovery_only: bool = False) -> list[str]:
        """Returns the missed targets, and requires that exactly these runs are played."""
        remaining, verdict = list(runs), Verdict()
        verdict.reach(SURGE, lambda: {"run": remaining.pop(0)}, is_recovery_only)
        self.assertEqual(remaining, [])
        return verdict.missed

    def lagging(self, lag_s: float, **fields: Any) -> Record:
        return steady(call("load", 1 + lag_s)._replace(at=1), **fields)

    def test_a_run_that_lags_is_repeated_twice(self) -> None:
        late, prompt = self.lagging(2.1), self.lagging(1.9)
        self.assertEqual(self.reach(prompt), [])
        self.assertEqual(self.reach(late, late, prompt), [])
        self.assertEqual(self.reach(late, late, late), ["lag"])
        self.assertEqual(self.reach(late, is_recovery_only=True), [])

    def test_a_miss_is_not_repeated(self) -> None:
        self.assertEqual(self.reach(steady(bad=range(150, 230))), ["recovery"])

    def test_a_repeat_keeps_a_violation(self) -> None:
        self.assertEqual(self.reach(self.lagging(2.1, leaked={"main": 1}), steady()), ["VIOLATION"])

    def test_a_call_without_a_free_thread_lags(self) -> None:
        calls = [{**each, "at": 0} for each in schedule.bystander_calls(SURGE)[:3]]
        plan = Plan(zero=time.monotonic(), urls=[], outage="deny", instances=1, proxies={}, calls=calls)
        results: queue.Queue[Result] = queue.Queue()
        pair = threading.Barrier(2, timeout=10)

        def make(planned: Call) -> Result:
            sent = time.monotonic() - plan["zero"]
            if planned is not calls[2]:
                pair.wait()
                time.sleep(0.1)
            return Result(outcome="granted", sent=sent, received=time.monotonic() - plan["zero"])

        with patch.object(replay, "report", results.put):
            threading.Thread(target=replay.play_in_threads, args=(plan, make, 2), daemon=True).start()
            *first, last = sorted((results.get(timeout=10) for _ in calls), key=lambda result: result["call"])
        self.assertGreaterEqual(Ended.of(calls[2], last).sent, min(result["received"] for result in first))


class Cases(unittest.TestCase):
    def test_forty_seeds_draw_every_value(self) -> None:
        cases = [draw(seed) for seed in range(1, 41)]
        for name, values in CHOICES.items():
            self.assertLessEqual(set(values), {getattr(case, name) for case in cases}, name)

    def test_a_pin_changes_one_dimension(self) -> None:
        self.assertEqual(draw(7, nodes=5), replace(draw(7), nodes=5))

    def test_the_paused_tenant_uses_every_client_of_the_load(self) -> None:
        case = replace(SURGE, instances=16, call="acquire")
        heavy = schedule.heavy_calls(case, 100, True)
        load, paused = (
            {(each["instance"], each["wait_s"], each["resource"]) for each in heavy if each["stream"] == stream}
            for stream in ("load", "paused")
        )
        self.assertEqual(paused, load)
        requests = sum(each["lane"] == "paused" for each in heavy + schedule.bystander_calls(case))
        self.assertEqual(requests, 2 * (WARM_UP_S + case.end_s))

    def test_only_the_event_differs_from_the_oracle(self) -> None:
        run, oracle = (schedule.heavy_calls(SURGE, 100, has_event) for has_event in (True, False))
        outside = [[each["at"] for each in calls if not 0 <= each["at"] < 10] for calls in (run, oracle)]
        self.assertEqual(*outside)
        bystanders = schedule.bystander_calls(SURGE)
        for calls, rate in (run, 200), (oracle, 60):
            streams = Counter(each["stream"] for each in calls + bystanders if 0 <= each["at"] < 10)
            during = streams.total() - streams["paused"] / 2
            self.assertAlmostEqual(during / 10 + schedule.RENEWAL_CALLS, rate, delta=2)
