"""A cluster with TLS and API keys on a delayed network, set up as in docs/operating/deploy.md."""

import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from delayed_network import address, connected, namespace

ROOT = Path(__file__).parents[2]
BINARY = Path(os.environ.get("RATEQUEUE_BIN", ROOT / "target/debug/ratequeue")).resolve()
TIMEOUT_S = 150


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


class Deployment:
    """Commands run in the office by default, which is a full round trip from every region."""

    def __init__(self, directory: Path, regions: list[str], round_trip_ms: int) -> None:
        self.directory, self.round_trip_ms = directory, round_trip_ms
        self.regions = dict(enumerate(regions, 1))
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        (directory / "ratequeue").symlink_to(BINARY)
        self.env = {
            "PATH": f"{directory}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT / "sdk/python/src"),
            "RATEQUEUE_CA": "certs/ca.crt",
            # No system CA store, as in the container image.
            "SSL_CERT_FILE": "/dev/null",
            "SSL_CERT_DIR": "/nonexistent",
        }
        self.write_file()
        for kind in ("ca", "node"):
            self.cli(f"cert {kind} --cluster cluster.toml")

    def write_file(self) -> None:
        lines = ['name = "wan"', f"global.round_trip_ms = {self.round_trip_ms}"]
        for node, region in self.regions.items():
            lines += [f"[[regions.{region}.nodes]]", f"id = {node}"]
            lines += [f'http = "{address(region)}:{7600 + node}"', f'peer = "{address(region)}:{7700 + node}"']
        (self.directory / "cluster.toml").write_text("\n".join(lines))

    def url(self, node: int) -> str:
        return f"https://{address(self.regions[node])}:{7600 + node}"

    def spawn(self, site: str, *command: str, **options: Any) -> subprocess.Popen[Any]:
        """Starts a process with the URLs of its own region, or in the office with all."""
        urls = ",".join(self.url(node) for node, region in self.regions.items() if site in (region, "office"))
        env = {**self.env, "RATEQUEUE_URL": urls}
        return subprocess.Popen(
            ["ip", "netns", "exec", namespace(site), *command], cwd=self.directory, env=env, **options
        )

    def run(self, site: str, *command: str, status: int | None = 0) -> str:
        """Returns the output of a command, and checks its exit status unless `status` is None."""
        started = time.monotonic()
        with self.spawn(site, *command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                output: str = process.communicate(timeout=TIMEOUT_S)[0]
            finally:
                process.kill()
        print(f"{time.monotonic() - started:5.1f} s in {site}:", " ".join(command).splitlines()[0])
        assert status in (None, process.returncode), output
        return output

    def cli(self, line: str, status: int | None = 0, site: str = "office") -> str:
        return self.run(site, "ratequeue", *line.split(), status=status)

    def view(self, node: int) -> Any:
        """Returns a node's response to GET /v1/cluster without any delay, or None if it is down."""
        key = f"Authorization: Bearer {self.env.get('RATEQUEUE_API_KEY', '')}"
        command = ("curl", "-sfm5", "--cacert", "certs/ca.crt", "-H", key, f"{self.url(node)}/v1/cluster")
        body = self.spawn(self.regions[node], *command, stdout=subprocess.PIPE).communicate()[0]
        return json.loads(body) if body else None

    def start(self, node: int, *flags: str) -> None:
        line = f"ratequeue node --cluster cluster.toml --id {node} --data data-{node} --certs certs"
        with (self.directory / f"node-{node}.log").open("ab") as log:
            self.nodes[node] = self.spawn(self.regions[node], *line.split(), *flags, stdout=log, stderr=log)
        wait_until(lambda: self.view(node))

    def start_all(self, *flags: str) -> None:
        for node in self.regions:
            self.start(node, *flags)

    def start_new(self, node: int, region: str) -> None:
        self.regions[node] = region
        self.write_file()
        self.cli(f"cert node --cluster cluster.toml --id {node}")
        self.start(node)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.nodes[node].kill()
            self.nodes.pop(node).wait()

    def use_key(self, output: str) -> None:
        """Makes later commands use the API key in `output`."""
        key = re.search(r"rq_\w{16}_\w+", output)
        assert key, output
        self.env["RATEQUEUE_API_KEY"] = key[0]


@contextmanager
def deployed(directory: Path, regions: list[str], round_trip_ms: int) -> Iterator[Deployment]:
    """Yields a deployment with one node for each item of `regions`. None is started yet."""
    with connected(round_trip_ms):
        deployment = Deployment(directory, regions, round_trip_ms)
        try:
            yield deployment
        finally:
            deployment.kill(*deployment.nodes)
