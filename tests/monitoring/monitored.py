"""Three nodes with TLS and API keys, and a Prometheus that evaluates the shipped alerts against them."""

import json
import re
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from node import BINARY, ENVIRONMENT, ROOT, Node, trusting

SPEEDUP = 20
"""The divisor of the rules' ranges and `for` clauses. alerts_test.yml tests the real durations."""
TIMEOUT_S = 120


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        with suppress(OSError):
            if condition():
                return
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.5)


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{server.getsockname()[1]}" for server in servers]


class Monitored:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.web, *addresses = free_addresses(7)
        self.http = dict(zip("123", addresses[:3], strict=True))
        self.prometheus = Node(f"http://{self.web}")
        lines = ['name = "monitored"']
        for (node, http), peer in zip(self.http.items(), addresses[3:], strict=True):
            lines += ["[[regions.eu.nodes]]", f"id = {node}", f'http = "{http}"', f'peer = "{peer}"']
        (directory / "cluster.toml").write_text("\n".join(lines))
        (directory / "ratequeue").symlink_to(BINARY.resolve())
        self.env = {**ENVIRONMENT, "PATH": f"{directory}:{ENVIRONMENT['PATH']}"}
        self.shell("ratequeue cert ca --cluster cluster.toml; ratequeue cert node --cluster cluster.toml")
        self.client = Node(f"https://{self.http['1']}", opener=trusting(directory / "certs/ca.crt"))
        self.env |= {"RATEQUEUE_URL": self.client.url, "RATEQUEUE_CA": "certs/ca.crt"}

    def spawn(self, name: str, line: str) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(line.split(), cwd=self.directory, env=self.env, stdout=log, stderr=log)
        self.processes[name] = process

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
            self.processes.pop(name).wait()

    def shell(self, script: str) -> str:
        command = ["bash", "-ec", script]
        return subprocess.check_output(command, cwd=self.directory, env=self.env, text=True, timeout=TIMEOUT_S)

    def create_key(self, name: str, scope: str) -> Any:
        return json.loads(self.shell(f"ratequeue key create {name} --scope {scope} --json"))

    def start_node(self, node: str) -> None:
        flags = f"--id {node} --data data-{node} --form --certs certs --auth=on"
        self.spawn(node, f"ratequeue node --cluster cluster.toml {flags}")

    def start(self) -> None:
        for node in self.http:
            self.start_node(node)
        nodes = [Node(f"https://{http}", opener=self.client.opener) for http in self.http.values()]
        wait_until(lambda: all(node.request("GET", "/readyz")[0] == 200 for node in nodes))
        admin_key = self.directory / "data-1/admin-key"
        wait_until(admin_key.read_text)
        self.env["RATEQUEUE_API_KEY"] = f"@{admin_key}"
        self.client.api_key = self.create_key("workers", "acquire")["key"]
        (self.directory / "prometheus.key").write_text(self.create_key("prometheus", "read")["key"])
        assert nodes[0].request("GET", "/metrics")[0] == 401

        rules = (ROOT / "docs/prometheus/alerts.yml").read_text()
        rules = re.sub(r"\b(\d+)m\b", lambda minutes: f"{int(minutes[1]) * 60 // SPEEDUP}s", rules)
        (self.directory / "alerts.yml").write_text(rules)
        job = {
            "job_name": "ratequeue",
            "scheme": "https",
            "tls_config": {"ca_file": "certs/ca.crt"},
            "authorization": {"credentials_file": "prometheus.key"},
            "static_configs": [{"targets": [*self.http.values()]}],
        }
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "scrape_configs": [job],
            "rule_files": ["alerts.yml"],
        }
        (self.directory / "prometheus.yml").write_text(json.dumps(config))
        flags = f"--config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address {self.web}"
        self.spawn("prometheus", f"prometheus {flags}")
        wait_until(lambda: self.prometheus.request("GET", "/-/ready")[0] == 200)

    def query(self, expression: str) -> Any:
        return self.prometheus.ok("GET", f"/api/v1/query?query={quote(expression)}")["data"]["result"]

    def fired(self, alert: str, label: str) -> set[str]:
        """Returns a label's values over the alerts that have fired so far. `alert` is a pattern."""
        found = self.query(f'ALERTS{{alertstate="firing",alertname=~"RateQueue{alert}"}}[1h]')
        return {series["metric"][label] for series in found}

    def panels(self) -> dict[str, list[Any]]:
        """Returns the series of each Grafana panel by its title, with everything selected."""
        series: dict[str, list[Any]] = {}
        for panel in json.loads((ROOT / "docs/grafana/ratequeue.json").read_text())["panels"]:
            for target in panel.get("targets", []):
                expression = re.sub(r"\$\w+", ".*", target["expr"].replace("$__rate_interval", "1m"))
                series.setdefault(panel["title"], []).extend(self.query(expression))
        return series
