"""Plans, earmarks, itemized bills, withdrawn acquires and outages still decide requests after an upgrade."""

import time

import pytest
import replay
from features import EARMARKED, SLOT, USAGE_DAYS, until
from launcher import BINARY, serve
from recorded import since
from test_data import assert_contains
from test_endings import spend
from test_features import assert_free

pytestmark = pytest.mark.parametrize("release", since("0.8.0"), indirect=True)


def test_a_member_follows_its_plan_and_an_override_its_template(copies):
    for resources in copies:
        resources.node.ok("PATCH", f"/v1/templates/{resources.name('pro')}", {"limits": {"day": {"quota": 100}}})
        assert_free(resources, "user:carl", 90)
        resources.node.ok("PATCH", f"/v1/templates/{resources.name('users')}", {"limits": {"slot": SLOT}})
        limits = resources.node.ok("GET", resources.path("user:bob"))["limits"]
        assert {name: limit["quota"] for name, limit in limits.items()} == {"day": 50, "slot": 1}


def test_a_renamed_limit_and_an_overspent_budget_keep_their_usage(copies):
    for resources in copies:
        assert_free(resources, "renamed", 400)
        assert spend(resources, "overspent") == 5000
        assert not resources.admits("itemized", load={"input": 1}, lane="overspent")


def test_an_earmark_holds_until_its_lease_ends(copies):
    for resources in copies:
        assert not resources.admits("earmarked", **EARMARKED)
        [lease] = resources.leases("earmarked", "held")
        resources.report(lease, "release", used=EARMARKED["load"])
        granted = resources.acquire("earmarked", **EARMARKED)
        assert granted["budgets"].keys() == {resources.name("tenant:marks"), resources.name("member:marks:batch")}


def test_rows_keep_their_billed_units_and_a_paid_lease_costs_nothing(release, copies):
    may_have_expired = time.time() > release.facts["recorded_at"] + (USAGE_DAYS - 1) * 86_400
    for resources in copies:
        recorded = {row["resource"]: row for row in release.facts["daily_usage"]}
        itemized, dropped = (recorded[resources.name("itemized")], recorded[resources.name("dropped")])
        assert (itemized["spend"], dropped["estimated_spend"]) == (60 + 20 + 7, 70)
        assert itemized["billed"] and itemized["unpriced"]
        for row in (itemized, dropped):
            path = f"/v1/usage?prefix={row['resource']}&from={row['day']}&to={row['day']}"
            if (rows := resources.node.ok("GET", path)["items"]) or not may_have_expired:
                assert_contains(rows, [row])

        [lease] = resources.leases("itemized", "held")
        assert resources.report(lease, "release", used={"input": 10, "output": 10})["spend"] == 0
        assert spend(resources, "items") == itemized["spend"]


def test_a_withdrawn_acquire_is_not_granted(copies):
    for resources in copies:
        for key in ("arrived", "late"):
            path = f"{resources.path('withdrawn')}/acquire"
            assert resources.node.request("POST", path, {}, key=resources.name(key))[0] == 410
        assert resources.admits("withdrawn", load=1000)


def test_an_outage_lasts_until_a_success(copies):
    for resources in copies:
        assert "outage_ms" in resources.stats("outage")
        resources.report(resources.acquire("outage", try_in_outage=True), "release", outcome="ok")
        until(lambda: "outage_ms" not in resources.stats("outage"))  # noqa: B023


def test_a_report_still_warns_of_a_whole_restore(release):
    data = release.path("restored")
    recorded = release.read("restored.replay.json")
    assert replay.digests(BINARY, data) == recorded["digests"]
    with serve(BINARY, data) as node:
        warnings = node.ok("GET", "/v1/usage?from=2020-01-01")["warnings"]
    assert sum("the cluster was restored from a backup" in warning for warning in warnings) == 1
