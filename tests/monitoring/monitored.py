"""Three nodes with TLS and API keys, and a Prometheus that evaluates the shipped alerts against them."""

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from launcher import BINARY, ROOT, Client, Cluster, eventually, free_ports, loopback_member, running, unique_host

SPEEDUP = 20
"""The divisor of the rules' ranges and `for` clauses. alerts_test.yml tests the real durations."""
TIMEOUT_S = 120


def wait_until(condition: Callable[[], object]) -> None:
    def holds() -> object:
        with suppress(OSError):
            return condition()
        return False

    eventually("the condition holds", holds, TIMEOUT_S, every_s=0.5)


class Monitored(Cluster):
    def __init__(self, directory: Path) -> None:
        super().__init__(BINARY, directory)
        self.web, host = f"127.0.0.1:{free_ports(1)[0]}", unique_host()
        self.prometheus = Client(f"http://{self.web}")
        self.write_file([loopback_member(node, "eu", host) for node in (1, 2, 3)])
        (directory / "ratequeue").symlink_to(BINARY)
        self.env = self.environment | {"PATH": f"{directory}:{self.environment['PATH']}"}
        self.shell("ratequeue cert ca --cluster cluster.toml; ratequeue cert node --cluster cluster.toml")
        self.ca = directory / "certs/ca.crt"
        self.worker = Client(self.client(1).url, ca=self.ca)
        self.env |= {"RATEQUEUE_URL": self.worker.url, "RATEQUEUE_CA": "certs/ca.crt"}

    def shell(self, script: str) -> str:
        command = ["bash", "-ec", script]
        return subprocess.check_output(command, cwd=self.folder, env=self.env, text=True, timeout=TIMEOUT_S)

    def create_key(self, name: str, scope: str) -> Any:
        return json.loads(self.shell(f"ratequeue key create {name} --scope {scope} --json"))

    @contextmanager
    def started(self) -> Iterator[None]:
        """Starts the nodes, and runs Prometheus until the block ends."""
        for node in self.addresses:
            self.flags[node] = ["--form", "--certs", str(self.folder / "certs"), "--auth=on"]
            self.spawn(node)
        self.wait_for("/readyz", self.addresses)
        admin_key = self.data_of(1) / "admin-key"
        wait_until(admin_key.read_text)
        self.env["RATEQUEUE_API_KEY"] = f"@{admin_key}"
        self.worker.api_key = self.create_key("workers", "acquire")["key"]
        (self.folder / "prometheus.key").write_text(self.create_key("prometheus", "read")["key"])
        assert self.call(1, "GET", "/metrics")[0] == 401

        rules = (ROOT / "docs/prometheus/alerts.yml").read_text()
        rules = re.sub(r"\b(\d+)m\b", lambda minutes: f"{int(minutes[1]) * 60 // SPEEDUP}s", rules)
        (self.folder / "alerts.yml").write_text(rules)
        job = {
            "job_name": "ratequeue",
            "scheme": "https",
            "tls_config": {"ca_file": "certs/ca.crt"},
            "authorization": {"credentials_file": "prometheus.key"},
            "static_configs": [{"targets": [*self.addresses.values()]}],
        }
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "scrape_configs": [job],
            "rule_files": ["alerts.yml"],
        }
        (self.folder / "prometheus.yml").write_text(json.dumps(config))
        flags = f"--config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address {self.web}"
        with running(["prometheus", *flags.split()], self.folder):
            wait_until(lambda: self.prometheus.request("GET", "/-/ready")[0] == 200)
            yield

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
