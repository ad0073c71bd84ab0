"""A cluster with TLS and API keys on a delayed network, set up as in docs/operating/deploy.md."""

import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import net
import system
from launcher import BINARY, ROOT, Cluster, Member, eventually
from layout import Layout

TIMEOUT_S = 150
SITES = {"eu": 1, "us": 2, "ap": 3, "office": 4}


def wait_until(condition: Callable[[], object]) -> None:
    eventually("the condition holds", condition, TIMEOUT_S, every_s=0.1)


class Deployment(Cluster):
    """Commands run in the office by default, which is a full round trip from every region."""

    def __init__(self, directory: Path, plan: Layout, regions: list[str], round_trip_ms: int) -> None:
        super().__init__(BINARY, directory, "wan", round_trip_ms)
        self.regions = dict(enumerate(regions, 1))
        self.namespaces = {site: plan.namespace(number) for site, number in SITES.items()}
        self.hosts = {site: plan.nodes_of(number)[0].peer_ip for site, number in SITES.items()}
        self.ca = directory / "certs/ca.crt"
        (directory / "ratequeue").symlink_to(BINARY)
        self.environment = {
            "PATH": f"{directory}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT / "sdk/python/src"),
            "RATEQUEUE_CA": str(self.ca),
            # No system CA store, as in the container image.
            "SSL_CERT_FILE": "/dev/null",
            "SSL_CERT_DIR": "/nonexistent",
        }
        self.describe()
        for kind in ("ca", "node"):
            self.cli(f"cert {kind} --cluster cluster.toml")

    def describe(self) -> None:
        hosts = [(node, region, self.hosts[region]) for node, region in self.regions.items()]
        self.write_file([Member(n, region, f"{host}:{7600 + n}", f"{host}:{7700 + n}") for n, region, host in hosts])

    def url(self, node: int) -> str:
        return self.client(node).url

    def popen(self, site: str, *command: str, **options: Any) -> subprocess.Popen[Any]:
        """Starts a process with the URLs of its own region, or in the office with all."""
        urls = ",".join(self.url(node) for node, region in self.regions.items() if site in (region, "office"))
        env = {**self.environment, "RATEQUEUE_URL": urls}
        return subprocess.Popen(
            ["ip", "netns", "exec", self.namespaces[site], *command], cwd=self.folder, env=env, **options
        )

    def run(self, site: str, *command: str, status: int | None = 0) -> str:
        """Returns the output of a command, and checks its exit status unless `status` is None."""
        started = time.monotonic()
        with self.popen(site, *command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                output: str = process.communicate(timeout=TIMEOUT_S)[0]
            finally:
                process.kill()
        print(f"{time.monotonic() - started:5.1f} s in {site}:", " ".join(command).splitlines()[0])
        assert status in (None, process.returncode), output
        return output

    def cli(self, line: str, status: int | None = 0, site: str = "office") -> str:
        return self.run(site, "ratequeue", *line.split(), status=status)

    def call(self, node: int, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Sends a request from the node's own region, without any delay."""
        with system.inside(self.namespaces[self.regions[node]]):
            return super().call(node, method, path, body)

    def start(self, node: int, *flags: str) -> None:
        self.flags[node] = ["--certs", str(self.folder / "certs"), *flags]
        self.spawn(node, ["ip", "netns", "exec", self.namespaces[self.regions[node]]])
        self.wait_for("/v1/cluster", [node])

    def start_all(self, *flags: str) -> None:
        for node in self.regions:
            self.start(node, *flags)

    def start_new(self, node: int, region: str) -> None:
        self.regions[node] = region
        self.describe()
        self.cli(f"cert node --cluster cluster.toml --id {node}")
        self.start(node)

    def use_key(self, output: str) -> None:
        """Makes later commands use the API key in `output`."""
        key = re.search(r"rq_\w{16}_\w+", output)
        assert key, output
        self.api_key = self.environment["RATEQUEUE_API_KEY"] = key[0]


@contextmanager
def deployed(directory: Path, regions: list[str], round_trip_ms: int) -> Iterator[Deployment]:
    """Yields a deployment with one node for each item of `regions`. None is started yet."""
    with (
        net.running("op", len(SITES), 1, round_trip_ms) as plan,
        Deployment(directory, plan, regions, round_trip_ms) as deployment,
    ):
        yield deployment
