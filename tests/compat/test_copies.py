"""Regional copies keep their charges after an upgrade, and deleted usage stays deleted."""

import time

import pytest
from features import global_usage, until
from recorded import since

pytestmark = pytest.mark.parametrize("release", since("0.5.0"), indirect=True)


def test_a_copy_reports_each_charge_once(release, copies):
    is_same_month = time.gmtime()[:2] == time.gmtime(release.facts["recorded_at"])[:2]
    before, after = (100 + 200, 100 + 50) if is_same_month else (0, 0)
    for resources in copies:
        until(lambda: global_usage(resources) == before)  # noqa: B023
        [lease] = resources.leases("copied", "held")
        resources.report(lease, "release", used=50)
        assert resources.admits("copied", load=1000 - after, lane="acme")
        assert not resources.admits("copied", lane="acme")
        until(lambda: global_usage(resources) == 1000)  # noqa: B023


def test_deleted_rows_stay_deleted_and_a_fee_needs_no_other_price(release, copies):
    for resources in copies:
        name = resources.name("fees")
        for period, fact in (("day", "daily_usage"), ("month", "monthly_usage")):
            assert [row["lane"] for row in release.facts[fact] if row["resource"] == name] == ["kept"]
            path = f"/v1/usage?period={period}&prefix={name}&lane=erased&from=2020-01-01"
            assert resources.node.ok("GET", path)["items"] == []
        assert resources.acquire("fees")["spend"] == 15
