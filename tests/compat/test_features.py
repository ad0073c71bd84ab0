"""State that a read does not show, such as a lane's usage or a backoff, still decides requests after an upgrade."""

import time

import pytest
from features import DAY_MS, until
from launcher import BINARY, eventually, run
from recorded import since

pytestmark = pytest.mark.parametrize("release", since("0.2.0"), indirect=True)


def wait(condition):
    """Waits for something that takes seconds of log time."""
    eventually("the condition holds", condition, every_s=0.1)


def assert_free(resources, name, units, **body):
    assert not resources.admits(name, load=units + 1, **body)
    assert resources.admits(name, load=units, **body)


def test_the_log_verifies(release):
    verified = run(BINARY, "verify-log", "--data", release.path("data"))
    assert verified.returncode == 0, verified.stdout + verified.stderr


def test_debts_and_debits_remain(copies):
    for resources in copies:
        assert resources.stats("overdraft")["limits"]["bucket"]["used"] == 60
        assert not resources.admits("overdraft")
        assert resources.stats("observed")["limits"]["window"]["remaining"] == 280
        assert_free(resources, "observed", 3)


def test_reported_usage_is_not_charged_twice(copies):
    for resources in copies:
        [lease] = resources.leases("usage", "held")
        resources.report(lease, "release", used={"input": 150, "output": 40})
        usage = resources.stats("usage")["limits"]
        assert (usage["input"]["used"], usage["output"]["used"]) == (30 + 150, 100 + 40)


def test_lanes_keep_their_ceilings_and_reserves(copies):
    for resources in copies:
        assert_free(resources, "lanes", 50, lane="batch")
        assert_free(resources, "lanes", 100, lane="tenant")
        assert_free(resources, "lanes", 200, lane="chat")


def test_lanes_keep_their_turns(copies):
    for resources in copies:
        order = []
        while held := resources.leases("fair", "held"):
            order.append(held[0]["lane"])
            resources.report(held[0], "release")
        assert order == ["light", "heavy", "heavy", "light", "heavy", "light"]


def test_an_instance_follows_its_template_and_an_override_does_not(copies):
    for resources in copies:
        resources.node.ok("PATCH", f"/v1/templates/{resources.name('users')}", {"limits": {"day": {"quota": 30}}})
        assert_free(resources, "user:ann", 20)
        assert_free(resources, "user:bob", 40)
        assert resources.admits("user:new", load=30)


def test_a_calendar_window_keeps_its_usage_until_it_ends(release, copies):
    for resources in copies:
        expected = 70 if time.time() < release.facts["month_ends_at"] else 0
        until(lambda: resources.stats("calendar")["limits"]["month"]["used"] == expected)  # noqa: B023


def test_a_pool_waiter_takes_the_first_free_resource(copies):
    for resources in copies:
        [waiter], [holder] = resources.leases("east", "waiting"), resources.leases("west", "held")
        resources.report(holder, "release")
        granted = resources.node.ok("GET", f"/v1/leases/{waiter['id']}?wait_ms=5000")
        assert (granted["state"], granted["resource"]) == ("held", resources.name("west"))
        assert resources.leases("east", "waiting") == []


def test_pauses_last_until_resumed(copies):
    for resources in copies:
        for name in ("timed", "throttled"):
            assert DAY_MS - 600_000 < resources.stats(name)["paused"]["remaining_ms"] < DAY_MS
        for name in ("manual", "timed", "throttled"):
            assert not resources.admits(name)
            resources.node.ok("POST", f"{resources.path(name)}/resume")
            assert resources.admits(name)


def test_a_backoff_keeps_doubling(copies):
    for resources in copies:
        wait(lambda: "paused" not in resources.stats("backoff"))  # noqa: B023
        [lease] = resources.leases("backoff", "held")
        resources.report(lease, "release", outcome="throttled")
        assert 1000 < resources.stats("backoff")["paused"]["remaining_ms"] <= 2000


def test_the_blocks_of_the_stopped_node_are_written_off(release, copies):
    for resources in copies:
        settled = len(release.facts["features"][resources.name("fast")]["held"])
        wait(lambda: resources.stats("fast")["limits"]["day"]["reserved"] == 0)  # noqa: B023
        usage = resources.stats("fast")["limits"]
        assert usage["slots"]["used"] == settled
        assert usage["slots"]["reserved"] > 0
        assert usage["day"]["used"] == settled + usage["slots"]["reserved"]
