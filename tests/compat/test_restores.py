"""Usage reports still know of the restores that a release made, and of the regions that its partial backup lacks."""

import shutil

import pytest
import replay
import restores
from launcher import BINARY, LocalCluster, run
from recorded import since

pytestmark = pytest.mark.parametrize("release", since("0.7.0"), indirect=True)


def test_a_restored_region_replays_identically(release):
    recorded = release.read("restores.replay.json")
    assert replay.digests(BINARY, release.path("restores")) == recorded["digests"]


def test_a_report_names_a_restored_region_and_the_day_of_its_backup(release, tmp_path):
    recorded = release.facts["restore_warnings"]
    assert [region for region, _ in recorded] == [restores.REGION]
    with LocalCluster(BINARY, tmp_path) as cluster:
        shutil.copytree(release.path("restores"), cluster.data_of(1))
        cluster.describe("local", 1)
        cluster.start(1)
        cluster.wait_for("/readyz", [1])
        assert restores.warnings(cluster.client(1)) == recorded


def test_a_report_names_the_region_that_a_partial_backup_lacks(release, tmp_path):
    with LocalCluster(BINARY, tmp_path) as cluster:
        for number, region in restores.NODES.items():
            cluster.describe(region, number)
        for number in restores.NODES:
            node = ("--cluster", cluster.file, "--id", str(number), "--data", cluster.data_of(number))
            restored = run(BINARY, "restore", "--from", release.path("partial-backup"), *node)
            assert restored.returncode == 0, restored.stderr
        cluster.start(*restores.NODES)
        cluster.form()
        warnings = cluster.client(1).ok("GET", "/v1/usage?from=2020-01-01")["warnings"]
        assert any(f"region {restores.REGION} was removed" in warning for warning in warnings), warnings
