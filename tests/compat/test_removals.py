"""Usage reports still warn of the regions that a release removed."""

import shutil

import pytest
import replay
from features import REMOVED_REGIONS, removal_warnings
from launcher import BINARY, LocalCluster
from recorded import since

pytestmark = pytest.mark.parametrize("release", since("0.6.0"), indirect=True)


def test_the_removals_replay_identically(release):
    recorded = release.read("removals.replay.json")
    assert replay.digests(BINARY, release.path("removals")) == recorded["digests"]


def test_a_report_names_each_removed_region_and_its_day(release, tmp_path):
    recorded = release.facts["removal_warnings"]
    assert len(recorded) == len(REMOVED_REGIONS)
    with LocalCluster(BINARY, tmp_path) as cluster:
        shutil.copytree(release.path("removals"), cluster.data_of(1))
        cluster.describe("local", 1)
        cluster.start(1)
        cluster.wait_for("/readyz", [1])
        assert removal_warnings(cluster.client(1)) == recorded
