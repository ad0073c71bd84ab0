"""Data stored by a release opens whole."""

import features
import pytest
import state
from launcher import BINARY, ROOT, run, serve
from recorded import since


def assert_contains(actual, expected, path="state"):
    """Later versions may add fields, and nothing else."""
    if isinstance(expected, dict):
        for name, value in expected.items():
            assert name in actual, f"{path}.{name}"
            assert_contains(actual[name], value, f"{path}.{name}")
    elif isinstance(expected, list):
        assert len(actual) == len(expected), path
        for index, value in enumerate(expected):
            assert_contains(actual[index], value, f"{path}[{index}]")
    else:
        assert actual == expected, path


def assert_intact(node, release):
    expected, secrets = release.facts["state"], release.facts["secrets"]
    for name, node.api_key in secrets.items():
        assert node.request("GET", "/v1/resources")[0] == (401 if name.startswith("revoked") else 200)
    node.api_key = secrets.get("admin")
    actual = state.read(node, with_keys=bool(secrets))
    assert actual.keys() == expected.keys()
    assert_contains(actual, expected)
    if "features" in release.facts:
        assert features.read(node).keys() == release.facts["features"].keys()
        assert_contains(features.read(node), release.as_shown(release.facts["features"]))

    # The queue moves on in its recorded order, with rising fencing tokens.
    for name in expected.keys() - {"keys"}:
        held, waiting = expected[name]["held"], expected[name]["waiting"]
        assert (len(held), len(waiting)) == (2, 3)
        node.ok("POST", f"/v1/leases/{held[0]['id']}/release")
        granted = node.ok("GET", f"/v1/leases/{waiting[0]['id']}?wait_ms=5000")
        assert granted["state"] == "held"
        assert granted["fencing_token"] > max(lease["fencing_token"] for lease in held)


@pytest.mark.parametrize("release", since("66656ad"), indirect=True)
def test_a_data_directory_opens(release):
    auth = "--auth=on" if release.facts["secrets"] else "--auth=off"
    with serve(BINARY, release.path("data"), "dev", auth) as node:
        assert_intact(node, release)


@pytest.mark.parametrize("release", since("66656ad"), indirect=True)
def test_an_idempotency_key_still_names_its_lease(release):
    with serve(BINARY, release.path("data")) as node:
        for name in ("regional", "everywhere", "in-the-log"):
            lease = node.ok("POST", f"/v1/resources/{name}/acquire", state.ACQUIRE, key=f"{name}-holder")
            assert lease["id"] in [held["id"] for held in release.facts["state"][name]["held"]]


@pytest.mark.parametrize("release", since("082aae7"), indirect=True)
def test_a_backup_restores(release, tmp_path):
    backup, data = release.path("backup"), tmp_path / "data"
    this_node = ("--cluster", ROOT / "cluster-configs/one-node.toml", "--id", "1")
    assert run(BINARY, "verify", "--backup", backup).returncode == 0
    restored = run(BINARY, "restore", "--from", backup, "--data", data, *this_node)
    assert restored.returncode == 0, restored.stderr
    with serve(BINARY, data, "node", *this_node, "--peer", "127.0.0.1:0", "--auth=on") as node:
        assert_intact(node, release)
        features.until(lambda: not (data / "lost-days.json").exists())
    # The cluster has recorded the gap, although the backup's feature level could not.
    with serve(BINARY, data, "node", *this_node, "--peer", "127.0.0.1:0") as node:
        warnings = node.ok("GET", "/v1/usage?from=2020-01-01")["warnings"]
        assert sum("the cluster was restored from a backup" in warning for warning in warnings) == 1
