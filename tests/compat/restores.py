"""A cluster that loses a region and restores it from a backup, which needs feature level 9."""

from __future__ import annotations

import re
from pathlib import Path

from features import DAILY, USAGE_DAYS, remove_node, wait_for_highest_level
from launcher import Client, Failed, LocalCluster, eventually, run

REGION = "restored"
NODES = {1: "local", 2: REGION, 3: "other"}
_LOST, _NEW = 2, 4


def restore_region(cluster: LocalCluster, partial_backup: Path) -> None:
    """Loses a region, backs up the others, and restores it. Then closes all regions but `local`, with its node 1."""
    for number, region in NODES.items():
        cluster.describe(region, number)
    cluster.start(*NODES)
    cluster.form()
    node, backup = cluster.client(1), cluster.folder / "backup"
    wait_for_highest_level(node)

    definition = {"placement": REGION, "limits": {"day": DAILY}, "usage_days": USAGE_DAYS}
    for name in ("kept", "deleted"):
        node.ok("PUT", f"/v1/resources/{name}", definition)
    node.ok("POST", f"/v1/leases/{node.ok('POST', '/v1/resources/kept/acquire', {})['id']}/release")
    run(cluster.binary, "backup", "--cluster", cluster.file, "--to", backup).check_returncode()
    node.ok("DELETE", "/v1/resources/deleted")
    node.ok("PUT", "/v1/resources/newer", definition)

    cluster.kill(_LOST)
    partial = ("backup", "--cluster", cluster.file, "--allow-partial", "--to", partial_backup)
    eventually("the other regions are backed up", lambda: run(cluster.binary, *partial).returncode == 0)
    cluster.describe(REGION, _NEW)
    new = ("--cluster", cluster.file, "--id", str(_NEW), "--data", cluster.data_of(_NEW))
    prepare = ("restore", "--region", REGION, "--from", backup, *new)
    eventually("the region's restore is prepared", lambda: run(cluster.binary, *prepare).returncode == 0)
    cluster.start(_NEW)
    remove_node(cluster, _LOST, "--discard-usage")
    code, output = cluster.command("add-node", "--id", str(_NEW)).wait()
    if code:
        raise Failed(f"`add-node` exited with {code}: {output}")

    # Creating the lost name again takes over its reservation, which would keep the region from closing.
    node.ok("PUT", "/v1/resources/newer", definition)
    for name in ("kept", "newer"):
        node.ok("DELETE", f"/v1/resources/{name}")
    for number in (_NEW, 3):
        remove_node(cluster, number)


def warnings(node: Client) -> list[list[str]]:
    """Returns the region and the backup's day of each restore that a usage report warns of."""
    texts = node.ok("GET", "/v1/usage?from=2020-01-01")["warnings"]
    found = (re.search(r"region (\S+) was restored from a backup of (\d{4}-\d\d-\d\d)", text) for text in texts)
    return [list(match.groups()) for match in found if match]
