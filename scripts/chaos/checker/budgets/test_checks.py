"""Each check accepts a history at its bound, and rejects one just beyond it."""

from __future__ import annotations

import unittest
from typing import Any

from .checks import checks
from .requests import Record, read

_PRICES = {"model": {"input": 2_000_000, "cache_read": 500_000}}
_CAPS = {"tenant": 100, "trial": 2, "quota": 50}
_EXCEEDED = {"outcome": "refused", "code": "limit-exceeded"}


def acquire(key: str, units: int, resource: str = "model", **response: Any) -> Record:
    sent = {"load": {"input": units}, "lane": "a", "ttl_ms": 1_000}
    return {"do": "acquire", "key": key, "resource": resource, "sent": sent} | response


def grant(token: int, units: int, resource: str = "model", **more: Any) -> Record:
    bill = {"spend": 2 * units, "budgets": {"tenant:a": {"cap": 2 * units}}}
    return acquire(str(token), units, resource, outcome="ok", state="held", token=token) | bill | more


def release(token: int, units: int, **more: Any) -> Record:
    sent = {"used": {"input": units}}
    return {"do": "release", "of": str(token), "sent": sent, "outcome": "ok", "spend": 2 * units} | more


def found(name: str, *calls: Record, **notes: Any) -> int:
    """Returns the violations of one check in a history of consecutive calls."""
    records = [{"n": n, "at": 2 * n, "until": 2 * n + 1} | call for n, call in enumerate(calls)]
    results = checks(read(records, _PRICES), {"caps": _CAPS, "used": {}, "rows": []} | notes)
    return next(check.found for check in results if check.name == name)


class ChecksTest(unittest.TestCase):
    def test_a_grant_must_fit_after_the_refunds(self) -> None:
        results = [found("overrun", grant(1, 40), release(1, 30), grant(2, units)) for units in (20, 21)]
        self.assertEqual(results, [0, 1])

    def test_concurrent_grants_are_ordered_by_token(self) -> None:
        self.assertEqual(found("overrun", grant(2, 30, until=9), grant(1, 30)), 1)

    def test_a_rejection_must_not_fit(self) -> None:
        for before in ([grant(1, 40), release(1, 30)], [acquire("lost", 30, outcome="unknown")]):
            rejections = [acquire("x", units, budget="tenant:a", **_EXCEEDED) for units in (21, 20)]
            self.assertEqual([found("rejection", *before, each) for each in rejections], [0, 1])

    def test_spend_follows_the_billed_usage(self) -> None:
        sent = {"used": {"input": 9}, "billed": {"input": 4, "cache_read": 5}}
        results = [found("spend", grant(1, 9), release(1, 9, sent=sent, spend=spend)) for spend in (10, 11, 18)]
        self.assertEqual(results, [1, 0, 1])
        self.assertEqual(found("spend", grant(1, 9, budgets={})), 1)

    def test_a_shadow_budget_is_listed_once_it_is_exhausted(self) -> None:
        for first_over, violations in ((2, 1), (3, 0), (4, 1)):
            grants = [grant(n, 1, over_budget=["trial:a"] * (n >= first_over)) for n in (1, 2, 3)]
            self.assertEqual(found("shadow", *grants), violations)

    def test_only_ended_leases_make_a_wait_hopeless(self) -> None:
        held, rejected = grant(1, 40, "quota:a"), acquire("x", 11, "quota:a", **_EXCEEDED)
        responses = (rejected, rejected | {"code": "wait-timeout"})
        self.assertEqual([found("fail-fast", held, each) for each in responses], [1, 0])
        self.assertEqual([found("fail-fast", held, release(1, 40), each) for each in responses], [0, 1])

    def test_the_final_usage_allows_for_unknown_outcomes(self) -> None:
        calls = (grant(1, 40), release(1, 30), acquire("lost", 5, outcome="unknown"))
        results = [found("balance", *calls, used={"tenant:a": used}) for used in (59, 60, 70, 71)]
        self.assertEqual(results, [1, 0, 0, 1])

    def test_a_repeated_release_counts_once(self) -> None:
        row = {"resource": "model", "lane": "a", "leases": 1, "used": 30, "spend": 60, "dimensions": {"input": 30}}
        calls = (grant(1, 40), release(1, 30), release(1, 30))
        self.assertEqual([found("daily-usage", *calls, rows=[row] * times) for times in (0, 1, 2)], [4, 0, 4])
