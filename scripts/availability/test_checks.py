"""Plants each violation and each missed target in a record, and requires the checks to find it."""

from __future__ import annotations

import unittest
from typing import Any

from . import safety, shedding, targets
from .cases import ROWS, Case, draw

STREAMS = ["home/home", "home/global"]


def grant(resource: str, at: float, **fields: Any) -> dict[str, Any]:
    times = {"sent": at - 0.1, "received": at, "ended": at + 1}
    return {"stream": f"home/{resource}", "resource": resource, "tenant": None, "token": None} | times | fields


def record(*grants: dict[str, Any], **fields: Any) -> Any:
    return {"grants": grants, "streams": STREAMS, "counted": {}, "elections": [], "stopped_led": [], "shed": 0} | fields


def steady(outage: range = range(0), **fields: Any) -> Any:
    """Returns a record with a grant a second in each stream, except for an outage of the global one."""
    own = [grant("home", at) for at in range(50)]
    return record(*own, *(grant("global", at) for at in range(50) if at not in outage), **fields)


def is_met(row: str, run: Any, reference: Any = None) -> bool:
    return all(figure.is_met for figure in targets.judge(Case(1, row), run, reference))


class Safety(unittest.TestCase):
    def test_each_violation_is_found(self) -> None:
        planted = {
            "two holders": record(grant("lock-home", 1), grant("lock-home", 1.9)),
            "in the window": record(*(grant("rate", at) for at in (1, 2, 3.8))),
            "in one region": record(*(grant("model-home", at, tenant="a") for at in range(3))),
            "duplicated": record(grant("home", 1, token=1), grant("home", 1, token=1)),
            "out of order": record(grant("home", 1, token=2), grant("home", 2, token=1)),
            "acknowledged": record(grant("home", 1), counted={"home": 0}),
        }
        for text, run in planted.items():
            with self.subTest(text):
                [found] = safety.violations(run)
                self.assertIn(text, found)

    def test_a_delayed_response_is_no_violation(self) -> None:
        run = record(grant("rate", 5, token=2), grant("rate", 6, token=3), grant("rate", 7, token=1, sent=1))
        self.assertEqual(list(safety.violations(run)), [])


class Targets(unittest.TestCase):
    def test_each_stream_must_do_its_work_after_the_grace(self) -> None:
        self.assertTrue(is_met("sick", steady(range(32)), steady()))
        self.assertFalse(is_met("sick", steady(range(33)), steady()))

    def test_an_idle_oracle_proves_nothing(self) -> None:
        self.assertFalse(is_met("sick", steady(), steady(range(50))))

    def test_changes_of_leader_count_from_the_fault(self) -> None:
        two, three = (steady(elections=[(at, "global", 1) for at in (first, 5, 9)]) for first in (-1, 1))
        self.assertTrue(is_met("sick", two, two))
        self.assertFalse(is_met("sick", three, two))
        self.assertTrue(is_met("healthy", two, two))
        self.assertFalse(is_met("healthy", three, two))
        self.assertFalse(is_met("healthy", two))

    def test_a_gap_counts_until_the_end_of_the_run(self) -> None:
        for row, first in ("election", 40), ("backlog", 48):
            self.assertTrue(is_met(row, steady(range(first + 1, 50))))
            self.assertFalse(is_met(row, steady(range(first, 50))))

    def test_every_probe_of_the_copies_must_pass(self) -> None:
        self.assertTrue(is_met("copies", record(probes=[("a", True)])))
        self.assertFalse(is_met("copies", record(probes=[("a", True), ("b", False)])))

    def test_light_traffic_is_never_shed(self) -> None:
        for row in ROWS:
            passing, shed = (steady(probes=[("a", True)], shed=count) for count in (0, 1))
            self.assertTrue(is_met(row, passing, passing))
            self.assertFalse(is_met(row, shed, passing))

    def test_shed_acquires_are_summed_over_their_labels(self) -> None:
        lines = ["# TYPE {0} counter", "{0} 1", '{0}{{group="a"}} 2.0', "{0}_other 4", "ratequeue_overloaded 1"]
        self.assertEqual(shedding.parse("\n".join(lines).format(shedding.SHED))[shedding.SHED], 3)
        self.assertEqual(shedding.parse("")[shedding.SHED], 0)

    def test_the_first_five_seeds_cover_every_row(self) -> None:
        self.assertEqual(tuple(draw(seed).row for seed in range(1, 6)), ROWS)
