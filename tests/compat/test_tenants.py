"""The budgets, bills, daily usage and ceilings of tenants still decide requests after an upgrade."""

import time

import pytest
from features import USAGE_DAYS, wait_for_highest_level
from launcher import BINARY, ROOT, run, serve
from recorded import since
from test_data import assert_contains
from test_features import assert_free

pytestmark = pytest.mark.parametrize("release", since("0.3.0"), indirect=True)


def test_a_held_lease_keeps_its_prices_and_a_budget_its_spend(copies):
    for resources in copies:
        [lease] = resources.leases("paid", "held")
        assert resources.report(lease, "release", used={"input": 100, "output": 3})["spend"] == 230
        # 600 of 1,000 remain, and the input now costs 5.
        assert not resources.admits("paid", load={"input": 121}, lane="acme")
        granted = resources.acquire("paid", load={"input": 120}, lane="acme", metadata={"user": "ann"})
        assert granted["over_budget"] == [resources.name("member:ann")]


def test_a_request_without_a_tenant_is_charged_to_default_only_if_it_was_before(release, copies):
    for resources in copies:
        if release.name in since("0.8.0"):
            path = f"{resources.path('paid')}/acquire"
            status, rejected = resources.node.request("POST", path, {"load": {"input": 1}})
            assert (status, rejected["budget"]) == (400, resources.name("tenant:{lane}"))
            continue
        granted = resources.acquire("paid", load={"input": 1})
        assert granted["budgets"].keys() == {resources.name("tenant:default"), resources.name("member:default")}


def test_daily_usage_remains_until_it_expires(release, copies):
    may_have_expired = time.time() > release.facts["recorded_at"] + (USAGE_DAYS - 1) * 86_400
    for resources in copies:
        [row] = [row for row in release.facts["daily_usage"] if row["resource"] == resources.name("paid")]
        assert row["spend"] == 170
        rows = resources.node.ok("GET", f"/v1/usage?prefix={row['resource']}&from={row['day']}&to={row['day']}")[
            "items"
        ]
        if rows or not may_have_expired:
            assert_contains(rows, [row])


def test_a_month_includes_the_days_before_the_upgrade_and_survives_a_restore(release, tmp_path):
    path = "/v1/usage?period=month&from=2020-01-01"
    days = [row for row in release.facts["daily_usage"] if "spend" in row]
    assert days
    # 0.3.0 has no monthly rows. Its estimated spend is unknown, and so absent.
    from_days = [row | {"day": row["day"][:8] + "01", "month": row["day"][:7]} for row in days]
    with serve(BINARY, release.path("data")) as node:
        wait_for_highest_level(node)
        node.ok("PUT", "/v1/resources/next-entry", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})
        months = node.ok("GET", path)["items"]
        backup = run(BINARY, "backup", "--url", node.url, "--to", tmp_path / "backup")
        assert backup.returncode == 0, backup.stderr
    assert months == release.facts.get("monthly_usage", from_days)

    this_node = ("--cluster", ROOT / "cluster-configs/one-node.toml", "--id", "1")
    restored = run(BINARY, "restore", "--from", tmp_path / "backup", "--data", tmp_path / "data", *this_node)
    assert restored.returncode == 0, restored.stderr
    with serve(BINARY, tmp_path / "data", "node", *this_node, "--peer", "127.0.0.1:0", "--auth=off") as node:
        assert node.ok("GET", path)["items"] == months


def test_corrected_usage_binds_and_a_hopeless_wait_is_rejected(copies):
    for resources in copies:
        assert_free(resources, "tiers", 80, lane="pro:auth0%7C1")
        assert not resources.admits("tiers", load=900, wait_ms=60_000, hold_ms=0)
        assert_free(resources, "tiers", 520)
        assert_free(resources, "user:trial:auth0%7C1", 1990)
