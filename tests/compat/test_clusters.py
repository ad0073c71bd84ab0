"""A cluster of any release, killed as a whole, starts with this version and keeps all its usage."""

import json
import time

import killed_cluster
import pytest
import replay
import state
from killed_cluster import NODES, REGION, USAGE_DAYS
from launcher import BINARY, LocalCluster, eventually, run
from recorded import RECORDED, extract_archive
from test_data import assert_contains

LEVEL_SERVED_MIN = 10


@pytest.fixture(params=RECORDED)
def recorded(request, tmp_path):
    """The stopped cluster, and what the release itself has read from it."""
    extract_archive(f"{request.param}.cluster", tmp_path)
    facts = json.loads((tmp_path / "facts.json").read_text())
    with killed_cluster.host_of(facts["level"]) as host, LocalCluster(BINARY, tmp_path, host) as cluster:
        killed_cluster.describe(cluster, request.param)
        yield cluster, facts


def assert_serves_everything(cluster, facts):
    highest = cluster.client(1).ok("GET", "/v1/cluster/nodes")["items"][0]["report"]["feature_level_max"]
    eventually("the level rises", lambda: killed_cluster.levels(cluster) == {highest})
    for node in map(cluster.client, cluster.running()):
        assert killed_cluster.read(node).keys() == facts["state"].keys()
        assert_contains(killed_cluster.read(node), facts["state"])

    if time.time() < facts["recorded_at"] + (USAGE_DAYS - 1) * 86_400:
        for row in facts["daily_usage"]:
            rows = node.ok("GET", f"/v1/usage?prefix={row['resource']}&from={row['day']}&to={row['day']}")["items"]
            assert_contains(rows, [row])
    # Both slots are still taken, and each can be released.
    for name, resource in facts["state"].items():
        if resource["held"]:
            assert node.request("POST", f"/v1/resources/{name}/acquire", {"load": state.ACQUIRE["load"]})[0] == 429
            node.ok("POST", f"/v1/leases/{resource['held'][0]['id']}/release")
    for each in cluster.running():
        cluster.kill(each)
        verified = run(BINARY, "verify", "--data", cluster.data_of(each))
        assert verified.returncode == 0, verified.stdout + verified.stderr


def test_all_nodes_start(recorded):
    cluster, facts = recorded
    for node in NODES:
        assert replay.digests(BINARY, cluster.data_of(node)) == facts["digests"][str(node)]
    killed_cluster.start(cluster, *NODES)
    assert_serves_everything(cluster, facts)


def test_a_node_is_lost_for_good(recorded):
    cluster, facts = recorded
    killed_cluster.start(cluster, 1, 2)
    for node in (1, 2):
        status, body = cluster.get(node, "/v1/resources/regional-log")
        if facts["level"] >= LEVEL_SERVED_MIN:
            assert status == 200
            continue
        assert (status, body["code"]) == (503, "feature-not-enabled")
        assert "Node 3 has not connected" in body["detail"] and "doctor" in body["detail"]
        status, _ = cluster.call(node, "POST", "/v1/resources/regional-log/acquire", state.ACQUIRE)
        assert status == 503
    assert killed_cluster.levels(cluster) == {facts["level"]}
    doctor = run(BINARY, "doctor", "--cluster", cluster.file).stdout
    assert "replace-node" in doctor and ("serves no clients" in doctor) == (facts["level"] < LEVEL_SERVED_MIN)
    backup = run(BINARY, "backup", "--url", cluster.client(1).url, "--to", cluster.folder / "backup")
    assert backup.returncode == 0, backup.stderr

    cluster.describe(REGION, 4)
    cluster.start(4)
    code, text = cluster.command("replace-node", "--id", "3", "--with", "4").wait()
    assert code == 0, text
    assert_serves_everything(cluster, facts)


@pytest.mark.parametrize("recorded", [RECORDED[0], "0.6.0", "0.7.0"], indirect=True)
def test_a_lost_node_can_be_removed_instead(recorded):
    cluster, facts = recorded
    killed_cluster.start(cluster, 1, 2)
    code, text = cluster.command("remove-node", "--id", "3", "--shrink").wait()
    assert code == 0, text
    assert_serves_everything(cluster, facts)


@pytest.mark.parametrize("recorded", ["0.5.0-regions"], indirect=True)
def test_usage_reports_name_a_lost_region_that_was_removed_below_the_level_that_records_it(recorded):
    cluster, facts = recorded
    killed_cluster.start(cluster, 1, 2)
    code, text = cluster.command("remove-node", "--id", "3", "--shrink", "--discard-usage").wait()
    assert code == 0, text
    eventually("the cluster serves clients", lambda: cluster.get(1, "/v1/usage")[0] == 200)
    report = run(BINARY, "usage", "--from", "2020-01", "--url", cluster.client(1).url)
    assert report.returncode == 1 and "region ap" in report.stderr, report.stderr
    assert_serves_everything(cluster, facts)
