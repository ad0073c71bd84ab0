"""Monthly rows, estimates, and leases that await a claim or a late report are still billed after an upgrade."""

import time

import pytest
from features import DAY_MS, EXPIRING
from recorded import since
from test_data import assert_contains

pytestmark = pytest.mark.parametrize("release", since("0.4.0"), indirect=True)


def spend(resources, lane):
    return resources.stats(f"tenant:{lane}")["limits"]["spend_per_day"]["used"]


def test_monthly_rows_keep_their_estimated_spend(release, copies):
    may_have_expired = time.time() > release.facts["recorded_at"] + 365 * 86_400
    for resources in copies:
        name = resources.name("endings")
        recorded = [row for row in release.facts["monthly_usage"] if row["resource"] == name]
        totals = {row["lane"]: (row["spend"], row["estimated_spend"]) for row in recorded}
        assert totals == {"ends": (30 + 20, 20), "late": (40, 40)}
        day = recorded[0]["day"]
        rows = resources.node.ok("GET", f"/v1/usage?period=month&prefix={name}&from={day}&to={day}")["items"]
        if rows or not may_have_expired:
            assert_contains(rows, recorded)


def test_a_late_report_lowers_the_bill(copies):
    for resources in copies:
        path, key = f"{resources.path('endings')}/acquire", resources.name("expired")
        status, ended = resources.node.request("POST", path, EXPIRING, key=key)
        assert (status, spend(resources, "late")) == (410, 40)
        resources.node.request("POST", f"/v1/leases/{ended['lease']}/release", {"used": {"input": 15}})
        assert spend(resources, "late") == 15


def test_an_unclaimed_grant_that_was_not_used_costs_nothing(copies):
    for resources in copies:
        [lease] = resources.leases("endings", "held")
        assert spend(resources, "ends") == 50 + 100
        resources.report(lease, "release", unused=True)
        assert spend(resources, "ends") == 50


def test_a_count_stays_in_its_windows_and_an_edited_preset_stays_a_sliding_window(copies):
    for resources in copies:
        usage = resources.stats("counted")["limits"]
        assert (usage["day"]["used"], usage["week"]["used"]) == (400, 50)
        assert resources.acquire("counted", load=600, ttl_ms=DAY_MS)["state"] == "held"
        assert not resources.admits("counted")
        assert resources.node.ok("GET", resources.path("edited"))["limits"]["rpm"]["algorithm"] == "sliding_window"
