"""Each check accepts a history at its bound, and rejects one just beyond it. Times are in seconds."""

from __future__ import annotations

import unittest
from typing import Any

from ..budgets.requests import Record, read
from . import coverage
from .checks import checks
from .ledger import Ledger
from .timeline import S, Timeline

_REGIONS = ["eu", "us", "ap"]
_PRICES = {f"{region}.model": {"input": 1_000_000} for region in [*_REGIONS, "global"]}
_CAPS = {"month": {"month": 100}, "minute": {"minute": 100}}
_STARTS = {"month": [], "minute": [60 * S]}
_MONTHLY, _MINUTELY = "month-a", "minute-a"


def span(at: float, until: float | None = None) -> Record:
    return {"at": at * S, "until": (at + 0.01 if until is None else until) * S}


def acquire(at: float, region: str, units: int, lane: str = _MONTHLY, **response: Any) -> Record:
    sent = {"load": {"input": units}, "lane": lane, "ttl_ms": 40_000}
    request = {"do": "acquire", "key": str(at), "resource": f"{region}.model", "sent": sent, "is_forwarded": False}
    return request | span(at) | response


def grant(at: float, region: str, units: int, lane: str = _MONTHLY, **more: Any) -> Record:
    budgets = {f"tenant:{lane}": {lane.partition("-")[0]: units}}
    return acquire(at, region, units, lane, outcome="ok", state="held", token=at, budgets=budgets) | more


def rejection(at: float, region: str, units: int, lane: str = _MONTHLY, code: str = "limit-exceeded") -> Record:
    return acquire(at, region, units, lane, outcome="refused", code=code, budget=f"tenant:{lane}")


def release(at: float, granted_at: float, units: int, **more: Any) -> Record:
    sent = {"used": {"input": units}}
    return {"do": "release", "of": str(granted_at), "sent": sent, "outcome": "ok"} | span(at) | more


def outage(at: float, until: float, *regions: str, is_partition: bool = True) -> Record:
    return {"kind": "outage", "regions": list(regions), "is_partition": is_partition} | span(at, until)


def change(at: float, **fields: Any) -> Record:
    return {"kind": "change"} | span(at) | fields


def usage(at: float, used: int, lane: str = _MONTHLY, is_final: bool = True) -> Record:
    return {"kind": "usage", "tenant": lane, "used": {lane.partition("-")[0]: used}, "is_final": is_final} | span(at)


def load(*records: Record) -> tuple[Ledger, list[Record]]:
    journal = [each for each in records if "kind" in each]
    calls = [{"n": n} | each for n, each in enumerate(records) if "do" in each]
    return Ledger(read(calls, _PRICES), Timeline(journal, _CAPS, _STARTS, margin=0)), journal


def failed(*records: Record) -> list[str]:
    """Returns the names of the checks that find a violation."""
    return [check.name for check in checks(*load(*records)) if check.found]


class Case(unittest.TestCase):
    def assert_bound(self, check: str, history: list[Record], valid: Record, invalid: Record) -> None:
        self.assertEqual(failed(*history, valid), [])
        self.assertEqual(failed(*history, invalid), [check])


class OneRegionTest(Case):
    def test_the_cap_is_exact_also_in_a_partition(self) -> None:
        for outages in ([], [outage(0, 9, "eu")]):
            history = [*outages, grant(1, "eu", 80), release(1.1, 1, 60)]
            self.assert_bound("one-region-overrun", history, grant(1.2, "eu", 40), grant(1.2, "eu", 41))
            self.assert_bound("one-region-rejection", history, rejection(1.2, "eu", 41), rejection(1.2, "eu", 40))

    def test_an_underestimate_counts(self) -> None:
        history = [grant(1, "eu", 10), release(2, 1, 90)]
        self.assert_bound("one-region-overrun", history, grant(3, "eu", 10), grant(3, "eu", 11))

    def test_a_waiter_must_fit_beside_earlier_tokens(self) -> None:
        valid, invalid = (grant(1, "eu", units, token=3) | span(1, 2.4) for units in (40, 41))
        self.assert_bound("one-region-overrun", [grant(2, "eu", 60)], valid, invalid)

    def test_an_unknown_outcome_allows_either_decision(self) -> None:
        history = [outage(0, 2, "eu", is_partition=False), acquire(1, "eu", 60, state="expired", outcome="unknown")]
        self.assertEqual(failed(*history, grant(5, "eu", 100)), [])
        self.assert_bound("one-region-rejection", history, rejection(5, "eu", 41), rejection(5, "eu", 40))

    def test_a_grant_names_the_public_budget(self) -> None:
        self.assert_bound("one-region-overrun", [], grant(1, "eu", 5), grant(1, "eu", 5, budgets={"copy": {}}))


class SeveralRegionsTest(Case):
    def test_spend_is_learned_within_two_seconds(self) -> None:
        self.assert_bound("regions-overrun", [grant(1, "eu", 60)], grant(2.9, "us", 41), grant(3.1, "us", 41))

    def test_a_refund_is_learned_within_two_seconds(self) -> None:
        history = [grant(1, "eu", 90), release(5, 1, 10)]
        self.assert_bound("regions-rejection", history, rejection(6.9, "us", 20), rejection(7.1, "us", 20))

    def test_spend_is_never_counted_twice(self) -> None:
        history = [grant(1, "eu", 30), grant(2, "us", 30)]
        self.assert_bound("regions-rejection", history, rejection(2.5, "us", 41), rejection(2.5, "us", 40))

    def test_a_partition_keeps_what_was_known_before_it(self) -> None:
        history = [grant(1, "eu", 30), grant(4, "eu", 70), outage(5, 20, "us")]
        self.assert_bound("regions-overrun", history, grant(15, "us", 70), grant(15, "us", 71))

    def test_a_partition_excuses_two_seconds_after_its_end(self) -> None:
        for region in ("eu", "us"):
            history = [outage(5, 20, region), grant(6, "eu", 60)]
            self.assert_bound("regions-overrun", history, grant(21.9, "us", 41), grant(22.1, "us", 41))

    def test_a_third_region_excuses_nothing(self) -> None:
        history = [grant(6, "eu", 60), grant(15, "us", 41)]
        self.assert_bound("regions-overrun", history, outage(5, 20, "us"), outage(5, 20, "ap"))

    def test_outages_in_close_succession_count_as_one(self) -> None:
        history = [outage(5, 10, "us"), grant(6, "eu", 60), grant(15, "us", 41)]
        self.assert_bound("regions-overrun", history, outage(11.9, 20, "us"), outage(12.1, 20, "us"))


class ChangesTest(Case):
    def test_a_lower_cap_binds_within_two_seconds(self) -> None:
        history = [change(1, template="month", caps={"month": 50})]
        self.assert_bound("one-region-overrun", history, grant(2.9, "eu", 51), grant(3.1, "eu", 51))

    def test_a_higher_cap_binds_after_the_partition(self) -> None:
        history = [grant(0, "eu", 100), outage(1, 9, "eu"), change(2, tenant=_MONTHLY, caps={"month": 200})]
        self.assert_bound("one-region-rejection", history, rejection(10.9, "eu", 1), rejection(11.1, "eu", 1))

    def test_an_override_hides_the_template_until_it_is_removed(self) -> None:
        history = [change(1, tenant=_MONTHLY, caps={"month": 200}), change(2, template="month", caps={"month": 50})]
        history.append(change(9, tenant=_MONTHLY, caps=None))
        self.assert_bound("one-region-overrun", history, grant(8, "eu", 200), grant(12, "eu", 51))

    def test_a_pause_and_its_end_bind_within_two_seconds(self) -> None:
        history = [change(1, tenant=_MONTHLY, is_paused=True), change(9, tenant=_MONTHLY, is_paused=False)]
        self.assert_bound("budget-pause", history, grant(2.9, "eu", 1), grant(3.1, "eu", 1))
        self.assert_bound("budget-pause", history, *(rejection(at, "eu", 1, code="paused") for at in (10.9, 11.1)))


class PeriodsTest(Case):
    def test_a_period_does_not_end_early(self) -> None:
        valid, invalid = (grant(at, "eu", 1, _MINUTELY) for at in (60, 59.8))
        self.assert_bound("one-region-overrun", [grant(1, "eu", 100, _MINUTELY)], valid, invalid)

    def test_the_deadline_of_a_reset_depends_on_the_outage(self) -> None:
        cases = [([], 62.3), ([outage(50, 80, "eu")], 66), ([outage(50, 80, "eu", is_partition=False)], 82)]
        for outages, deadline in cases:
            valid, invalid = (rejection(deadline + late, "eu", 1, _MINUTELY) for late in (-0.1, 0.1))
            self.assert_bound("one-region-rejection", [*outages, grant(1, "eu", 100, _MINUTELY)], valid, invalid)

    def test_a_grant_before_the_reset_may_count_in_either_period(self) -> None:
        history = [grant(61, "eu", 40, _MINUTELY), grant(63, "eu", 10, _MINUTELY)]
        self.assert_bound("global-total", history, usage(70, 10, _MINUTELY), usage(70, 9, _MINUTELY))
        self.assert_bound("global-total", history, usage(70, 50, _MINUTELY), usage(70, 51, _MINUTELY))

    def test_only_an_excess_reaches_the_next_period(self) -> None:
        history = [grant(57, "eu", 40, _MINUTELY), grant(58, "eu", 40, _MINUTELY)]
        history += [release(65, 57, 0), release(66, 58, 47)]
        for wrong in (6, 8):
            self.assert_bound("global-total", history, usage(70, 7, _MINUTELY), usage(70, wrong, _MINUTELY))


class TotalsTest(Case):
    def test_the_total_is_the_sum_of_the_bills(self) -> None:
        history = [grant(1, "eu", 90), grant(1.1, "us", 90), grant(1.2, "global", 90), release(2, 1, 120)]
        history.append(release(4, 1.1, 5, outcome="refused", code="lease-expired"))
        for wrong in (214, 216):
            self.assert_bound("global-total", history, usage(9, 215), usage(9, wrong))

    def test_the_global_usage_lags_by_at_most_two_seconds(self) -> None:
        valid, invalid = (usage(at, 0, is_final=False) for at in (2.9, 3.1))
        self.assert_bound("global-usage", [grant(1, "eu", 60)], valid, invalid)

    def test_only_active_tenants_and_open_bills_keep_copies(self) -> None:
        history = [grant(1, "eu", 1), release(2, 1, 1), grant(3, "eu", 1, "month-b"), grant(70, "eu", 1, "month-c")]
        valid, invalid = ({"kind": "copies", "region": "eu", "count": count} | span(80) for count in (2, 3))
        self.assert_bound("eviction", history, valid, invalid)
        self.assert_bound("eviction", [*history, invalid], outage(1, 20, "eu"), outage(1, 9, "eu"))


class ServiceTest(Case):
    def test_a_partitioned_region_decides_every_request(self) -> None:
        unavailable = acquire(2, "eu", 1, outcome="refused", code="no-quorum")
        self.assert_bound("budget-service", [outage(1, 9, "eu")], grant(2, "eu", 1), unavailable)

    def test_only_the_loss_of_a_leader_excuses_a_delay(self) -> None:
        history = [grant(2, "eu", 1) | span(2, 5)]
        self.assert_bound("budget-service", history, outage(1, 9, "eu", is_partition=False), outage(1, 9, "eu"))


class CoverageTest(unittest.TestCase):
    def test_a_run_must_reach_caps_and_grant_in_a_partition(self) -> None:
        def weaknesses(*records: Record) -> list[str]:
            ledger, journal = load(grant(3, "eu", 90), grant(4, "eu", 90, "month-b"), usage(30, 90), *records)
            return coverage.weaknesses(ledger, coverage.figures(ledger, journal))

        essential = [outage(1, 9, "eu"), rejection(5, "eu", 20), rejection(12, "us", 20, "month-b")]
        self.assertEqual(weaknesses(*essential), [])
        for missing in essential:
            self.assertEqual(len(weaknesses(*(each for each in essential if each is not missing))), 1)
        self.assertEqual(len(weaknesses(*essential, grant(99, "eu", 1, "month-c"))), 2)
