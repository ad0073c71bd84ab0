"""Plants each missed target and each violation in a record, and requires the checks to find it."""

from __future__ import annotations

import unittest
from collections import Counter
from dataclasses import replace
from typing import Any

from .. import shedding
from . import schedule, targets
from .cases import CHOICES, Case, draw
from .record import Ended, Probe, Record, Snapshot

SURGE = Case(1)
LOOP = draw(1, event="retry_loop")
STANDING = Snapshot(held=["a", "b"], waiting=["c", "d"], terms={"home": 1, "global": 1})


def call(stream: str, at: float, outcome: Any = "granted", took: float = 0.01, **fields: Any) -> Ended:
    resource = {"load": "main", "resource": "other"}.get(stream, stream)
    return Ended(stream, resource, at, outcome, at, at + took, at + took)._replace(**fields)


def record(*calls: Ended, **fields: Any) -> Record:
    counted = {"main": 10**6, "other": 10**6}
    return replace(Record(10, list(calls), STANDING, STANDING, busy=1, counted=counted), **fields)


def steady(*more: Ended, bad: range = range(0), outcome: str = "failed", took: float = 0.01, **fields: Any) -> Record:
    """Returns a record with ten calls a second. Those whose numbers are `bad` have this outcome and duration."""
    calls = [call("load", n / 10, outcome, took) if n in bad else call("load", n / 10) for n in range(480)]
    return record(*calls, *more, **fields)


def beside_loop(took: float, outcome: str = "granted", **fields: Any) -> Record:
    return steady(call("loop", 0, "rejected"), *(call("resource", at, outcome, took) for at in range(3)), **fields)


class Targets(unittest.TestCase):
    def assert_misses(self, text: str | None, case: Case, run: Record, **references: Record) -> None:
        """Requires that only the figure with this text is missed, or none."""
        figures = targets.judge(case, run, **{"oracle": beside_loop(0.01, busy=0.25)} | references)
        missed = [figure.text for figure in figures if not figure.is_met]
        self.assertEqual([text and text in each for each in missed], [True] if text else [], missed)

    def test_calls_must_succeed_after_the_grace_period(self) -> None:
        self.assert_misses(None, SURGE, steady(bad=range(100, 154)))
        for outcome in ("failed", "rejected", "degraded"):
            self.assert_misses("recovery", SURGE, steady(bad=range(100, 155), outcome=outcome))

    def test_a_late_grant_is_no_success(self) -> None:
        self.assert_misses("recovery", SURGE, steady(bad=range(150, 230), outcome="granted", took=5.1))

    def test_half_of_the_capacity_must_arrive_during_a_mild_surge(self) -> None:
        self.assert_misses(None, SURGE, steady(bad=range(50)))
        self.assert_misses("during the surge", SURGE, steady(bad=range(51)))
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
                self.assert_misses(None, replace(SURGE, factor=3), run)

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
        run = record(call("load", 1, "degraded"), counted={"main": 0})
        self.assertEqual(list(targets.violations(SURGE, run)), [])


class Cases(unittest.TestCase):
    def test_forty_seeds_draw_every_value(self) -> None:
        cases = [draw(seed) for seed in range(1, 41)]
        for name, values in CHOICES.items():
            self.assertLessEqual(set(values), {getattr(case, name) for case in cases}, name)

    def test_a_pin_changes_one_dimension(self) -> None:
        self.assertEqual(draw(7, nodes=5), replace(draw(7), nodes=5))

    def test_only_the_event_differs_from_the_oracle(self) -> None:
        run, oracle = (schedule.heavy_calls(SURGE, 100, has_event) for has_event in (True, False))
        outside = [[each["at"] for each in calls if not 0 <= each["at"] < 10] for calls in (run, oracle)]
        self.assertEqual(*outside)
        bystanders = schedule.bystander_calls(SURGE)
        for calls, rate in (run, 200), (oracle, 60):
            during = Counter(0 <= each["at"] < 10 for each in calls + bystanders)[True]
            self.assertAlmostEqual(during / 10 + schedule.RENEWAL_CALLS, rate, delta=2)
