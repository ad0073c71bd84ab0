"""The log of a release replays to the decisions and the bytes that the release itself computed."""

import pytest
import replay
import traffic
from features import until, wait_for_highest_level
from launcher import BINARY, run, serve
from recorded import since
from test_data import assert_contains

pytestmark = pytest.mark.parametrize("release", since("0.3.0"), indirect=True)


@pytest.mark.parametrize("name", ["data", "traffic"])
def test_the_log_replays_identically(release, name):
    recorded, data = release.read(f"{name}.replay.json"), release.path(name)
    # The first decision that differs explains more than a digest does.
    for actual, expected in zip(replay.decisions(BINARY, data), release.as_shown(recorded["decisions"]), strict=True):
        assert_contains(actual, expected, f"entry {expected['index']} of {expected['resource']}")
    assert replay.digests(BINARY, data) == recorded["digests"]


def test_learned_state_keeps_working_at_the_highest_level(release):
    data = release.path("traffic")
    with serve(BINARY, data) as node:
        wait_for_highest_level(node)
        assert node.ok("GET", "/v1/resources/traffic:headers/stats")["limits"]["requests"]["pace"] == 50
        for name in ("no-numbers", "long-pauses"):
            limits = node.ok("GET", f"/v1/resources/traffic:{name}/stats")["limits"]
            assert "throttled" in [limit.get("pace_cause") for limit in limits.values()], name
        traffic.send(node, 1)
        for name in ("no-numbers", "slots", "slots-and-rates"):
            until(lambda: node.request("POST", f"/v1/resources/traffic:{name}/acquire", {})[0] == 200)  # noqa: B023
    for command in ("verify", "verify-log"):
        verified = run(BINARY, command, "--data", data)
        assert verified.returncode == 0, verified.stdout + verified.stderr
