"""An upgrade changes the meaning of no stored definition."""

import signal

import definitions
import pytest
import replay
from features import wait_for_highest_level
from launcher import BINARY, run, serve
from recorded import since
from test_data import assert_contains

pytestmark = pytest.mark.parametrize("release", since("0.7.0"), indirect=True)


def recorded(release, name):
    return release.read(f"definitions.{name}.json")


def with_overspend_in_full(outcome):
    """From level 10, a shadow budget on spend is charged in full. Before, its debt had a cap."""
    budgets = outcome.get("budgets") or {}
    shadows = {name: {"spend": outcome["spend"]} for name in budgets if name in (outcome["over_budget"] or ())}
    return {**outcome, "budgets": {**budgets, **shadows}} if shadows else outcome


# After SIGKILL, a node replays the rise from its log. After SIGTERM, it loads a checkpoint of the new level.
@pytest.mark.parametrize("stop", [None, signal.SIGKILL, signal.SIGTERM], ids=["no restart", "kill", "clean stop"])
def test_overrides_nested_templates_and_lanes_decide_alike_after_the_upgrade(release, stop):
    expected, data = recorded(release, "outcomes"), release.path("definitions")
    assert {outcome.get("status") for outcome in expected["outcomes"]} == {200, 202, 429, None}
    if stop:
        with serve(BINARY, data, stop=stop) as node:
            wait_for_highest_level(node)

    with serve(BINARY, data) as node:
        wait_for_highest_level(node)
        assert all(
            group["feature_level"] > expected["level"] for group in node.ok("GET", "/v1/cluster")["groups"].values()
        )
        shown = definitions.read(node)
        assert shown.keys() == expected["definitions"].keys()
        assert_contains(shown, release.as_shown(expected["definitions"]))
        for number, (actual, outcome) in enumerate(zip(definitions.decide(node), expected["outcomes"], strict=True)):
            wanted = with_overspend_in_full(outcome) if expected["level"] < 10 else outcome
            assert actual == wanted, f"request {number}"
    verified = run(BINARY, "verify-log", "--data", data)
    assert verified.returncode == 0, verified.stdout + verified.stderr


def test_the_definitions_replay_identically(release):
    assert replay.digests(BINARY, release.path("definitions")) == recorded(release, "replay")["digests"]
