"""Checks the output of `cluster status` and `doctor` in the tour of the command line, on three real nodes."""

import os

import pytest
import readme
import terminal
from launcher import LocalCluster
from manual import CLUSTER_SECTION, ROOT


@pytest.mark.simulated
def test_a_healthy_cluster_and_a_stopped_node(binary, tmp_path):
    (tmp_path / "ratequeue").symlink_to(binary)
    with LocalCluster(binary, tmp_path) as cluster:
        cluster.describe("eu-west-1", 1, 2, 3)
        cluster.start(1, 2, 3)
        cluster.form()
        [section] = CLUSTER_SECTION.findall((ROOT / "docs/clients/command-line.md").read_text())
        for node in cluster.regions:
            section = section.replace(f"127.0.0.1:760{node}", cluster.place(node))
        _start, connect, status, shown_status, doctor, shown_doctor = readme.blocks(section)

        shell = readme.Shell(tmp_path, {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}, tmp_path)
        try:
            shell.run(connect)
            terminal.run(shell, status, shown_status)
            cluster.kill(3)
            terminal.run(shell, doctor, shown_doctor)
        finally:
            shell.stop()
