"""The benchmarks' clusters of three nodes, on free ports of 127.0.0.1."""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from launcher import ROOT, Cluster, Member, eventually, free_ports, run, running


class BenchCluster(Cluster):
    pid: int
    """The process of `ratequeue cluster up`, whose children are the nodes."""

    def __init__(self, binary: Path, directory: Path, region: str) -> None:
        super().__init__(binary, directory, "bench")
        free = (f"127.0.0.1:{port}" for port in free_ports(6))
        self.write_file([Member(node, region, next(free), next(free)) for node in (1, 2, 3)])
        self.places = list(self.addresses.values())

    def leader_url(self) -> str:
        def named() -> str | None:
            return self.client(1).send("GET", "/v1/cluster")[0].getheader("ratequeue-leader")

        return eventually("the region has a leader", named)

    def leader_flags(self) -> list[object]:
        """Returns the flags that direct a command to the current leader."""
        return ["--url", self.leader_url(), *(["--ca", self.ca, "--api-key", self.api_key] if self.ca else [])]


@contextmanager
def scratch() -> Iterator[Path]:
    """Yields a temporary directory on the disk. The usual place may be in memory, where a sync costs nothing."""
    (ROOT / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=ROOT / "target") as name:
        yield Path(name)


@contextmanager
def cluster(binary: Path, is_protected: bool = False, **env: str) -> Iterator[BenchCluster]:
    """Runs the region `here`. A protected cluster requires TLS and API keys."""
    with scratch() as directory:
        nodes, certs = BenchCluster(binary, directory, "here"), directory / "certs"
        if is_protected:
            env |= {"RATEQUEUE_AUTH": "on", "RATEQUEUE_CERTS": str(certs)}
            for kind in ("ca", "node"):
                run(binary, "cert", kind, "--cluster", nodes.file, "--dir", certs).check_returncode()
        command = [binary, "cluster", "up", "--cluster", nodes.file]
        with running(command, directory, "rq_" if is_protected else "http://", env) as (nodes.pid, output):
            if is_protected:
                nodes.ca, nodes.api_key = certs / "ca.crt", re.findall(r"rq_\w+", output)[0]
            yield nodes


def start(binary: str, directory: Path, on_one_core: bool) -> tuple[list[subprocess.Popen[bytes]], list[int]]:
    """Starts the region `local`. Returns the nodes' processes, which the caller must stop, and their HTTP ports."""
    with ExitStack() as on_failure:
        nodes = on_failure.enter_context(BenchCluster(Path(binary), directory, "local"))
        for node in nodes.addresses:
            nodes.spawn(node, ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0)))] if on_one_core else [])
        nodes.form(attempts=3)
        on_failure.pop_all()
    return list(nodes.processes.values()), [int(place.rpartition(":")[2]) for place in nodes.places]
