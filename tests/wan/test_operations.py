"""The operator's commands with TLS and API keys, at the longest round trip that a cluster file allows."""

import json
import shutil
import signal

import pytest
from deployment import deployed, wait_until

FILE = "--cluster cluster.toml"


@pytest.fixture
def cluster(tmp_path):
    with deployed(tmp_path, ["eu", "eu", "eu", "us", "ap"], round_trip_ms=500) as cluster:
        yield cluster


def interrupt(cluster, line, has_begun):
    process = cluster.popen("office", "ratequeue", *line.split())
    try:
        wait_until(lambda: has_begun() or process.poll() is not None)
    finally:
        process.kill()
    assert process.wait() == -signal.SIGKILL


def check_health(cluster):
    findings = json.loads(cluster.cli("doctor --json"))
    assert not [found for found in findings if found["verdict"] != "ok" and found["about"] != "disks"]
    cluster.cli(f"cluster status {FILE}")


def back_up_and_restore(cluster):
    cluster.cli("backup --to backup")
    cluster.kill(*cluster.processes)
    for node in cluster.regions:
        shutil.rmtree(cluster.data_of(node))
        cluster.cli(f"restore --from backup {FILE} --id {node} --data node-{node}")
    cluster.start_all()
    cluster.cli(f"cluster init {FILE}")


def test_bootstrap_keys_backup_and_restore(cluster):
    # The shell still has the key of another cluster.
    foreign_key = f"rq_{'0' * 16}_{'0' * 64}"
    cluster.use_key(foreign_key)
    cluster.start_all()
    interrupt(cluster, f"cluster init {FILE}", lambda: cluster.view(1)["cluster_id"])
    cluster.use_key(cluster.cli(f"cluster init {FILE}"))
    check_health(cluster)
    assert "rq_" not in cluster.cli(f"cluster init {FILE}")

    # The worst case: the first URL is in another region than the leader.
    cluster.cli("cluster transfer-leader --group global --to 4")
    for node in (1, 4, 5):
        assert "rq_" in cluster.cli(f"key create key-{node} --scope read --url {cluster.url(node)},{cluster.url(2)}")
        assert "API key" in cluster.cli(f"key list --api-key {foreign_key} --url {cluster.url(node)}", status=1)
    placements = ("eu", "ap", "global")
    for placement in placements:
        cluster.cli(f"resource create in-{placement} --rate 1/1h --placement {placement}")
        cluster.cli(f"acquire in-{placement} -- true")
    # An override in another region takes the most round trips.
    for placement in ("ap", "global"):
        cluster.cli(f"template create {placement} --match {placement}:* --spend 100/month --placement {placement}")
        cluster.cli(f"resource set {placement}:acme --spend 500/month --create")

    back_up_and_restore(cluster)
    cluster.cli("cluster transfer-leader --group global --to 4")
    check_health(cluster)
    for placement in placements:
        cluster.cli(f"acquire in-{placement} --wait 0 -- true", status=75)


def test_bootstrap_by_the_nodes(cluster):
    cluster.start_all("--form")
    wait_until(lambda: list(cluster.folder.glob("node-*/admin-key")))
    [key] = cluster.folder.glob("node-*/admin-key")
    cluster.use_key(key.read_text())
    check_health(cluster)


def test_membership_changes_can_be_run_again(cluster):
    cluster.start_all()
    cluster.use_key(cluster.cli(f"cluster init --url {cluster.url(5)}"))
    cluster.cli("cluster transfer-leader --group global --to 1")
    cluster.cli("cluster drain --id 1")
    cluster.cli("cluster transfer-leader --group global --to 5")

    def change(line):
        interrupt(cluster, f"cluster {line} {FILE}", lambda: cluster.view(5)["changes"])
        for _ in range(2):
            cluster.cli(f"cluster {line} {FILE}")

    # A hung node costs every timeout in full, unlike one that refuses connections.
    cluster.processes[1].send_signal(signal.SIGSTOP)
    diagnosis = cluster.cli("doctor", status=1)
    assert "replace-node --id 1" in diagnosis and diagnosis.count("BAD") == 1, diagnosis
    assert "could not check" not in diagnosis, diagnosis
    cluster.cli("backup --to backup")
    cluster.start_new(6, "eu")
    assert "11 does not vote" in cluster.cli(f"cluster replace-node --id 11 --with 6 {FILE}", status=1)
    change("replace-node --id 1 --with 6")
    cluster.kill(1)
    del cluster.regions[1]

    cluster.start_new(7, "us")
    change("add-node --id 7")
    assert "--shrink" in cluster.cli("cluster remove-node --id 3", status=1)
    change("remove-node --id 3 --shrink")
    assert "removed already" in cluster.cli("cluster remove-node --id 3 --shrink", status=2)
    cluster.kill(3)
    del cluster.regions[3]
    assert "[2, 4, 5]" in cluster.cli("cluster rebalance")
    check_health(cluster)


def test_five_restored_nodes_all_vote(tmp_path):
    with deployed(tmp_path, ["eu"] * 5, round_trip_ms=0) as cluster:
        cluster.start_all()
        cluster.use_key(cluster.cli(f"cluster init {FILE}"))
        back_up_and_restore(cluster)
        assert cluster.view(5)["groups"]["global"]["voters"] == [1, 2, 3, 4, 5]
