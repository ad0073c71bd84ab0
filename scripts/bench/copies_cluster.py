"""The cluster of regional_copies.py: its budgets, the tenants' requests, and the figures that its nodes report."""

from __future__ import annotations

import contextlib
import json
import re
import statistics
import subprocess
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import idle_memory
from call import Caller
from launcher import eventually, retry_until_ok
from launcher.namespaced import NamespacedCluster
from layout import Failed, Node

# The two kinds of budget. Each is also the prefix of its tenants' budgets, and the name of its model.
REGIONAL, COPIES = "regional", "copies"
CAP_DOLLARS = 100
LOAD = {"input": 1_000, "output": 300}
_USED = {"input": 900, "output": 100}
_PRICE = {"input": 2.50, "output": 10, "cache_read": 1.25}
# These quotas never bind. Without quotas the preset would start at a low pace, and reject most requests.
_MODEL = {"preset": "openai", "rpm": 60_000_000, "tpm": 600_000_000_000, "price": _PRICE}
_BATCH = 250
_CONNECTIONS = 2
_TIMEOUT_S = 30.0
_METRICS_CACHED_S = 1.1


def wait_until(description: str, condition: Callable[[], object], within_s: float) -> float:
    """Returns the seconds until a condition held."""
    began = time.monotonic()
    eventually(description, condition, within_s, every_s=0.2)
    return time.monotonic() - began


def _post(client: Caller, path: str, body: dict[str, Any]) -> Any:
    return retry_until_ok(client.call, "POST", path, body, uuid.uuid4().hex)


class Region:
    """One region. Its clients contact a follower, as two in three clients do."""

    def __init__(self, cluster: NamespacedCluster, number: int) -> None:
        self._cluster, self.number = cluster, number
        self.name: str = cluster.region_name(number)

    def leader(self, group: str) -> Node:
        return eventually(f"{group} has a leader", lambda: self._cluster.leader(group, self.number), _TIMEOUT_S)

    def _connect(self) -> contextlib.closing[Caller]:
        leader = self.leader(self.name)
        follower = next(node for node in self._cluster.nodes_of(self.number) if node != leader)
        return contextlib.closing(Caller(follower.http, _TIMEOUT_S))

    def get(self, path: str) -> Any:
        with self._connect() as client:
            return client.call("GET", path)[1]

    def define(self, kind: str) -> None:
        """Applies the tenants' template and this region's model."""
        placement = {"placement": "global", "regional_copies": True} if kind == COPIES else {"placement": self.name}
        model = _MODEL | {"placement": self.name, "budgets": [f"{kind}:{{lane}}"]}
        template = {"match": f"{kind}:*", "spend": f"{CAP_DOLLARS}/month"} | placement
        self._apply({"templates": {kind: template}, "resources": {f"{self.name}.{kind}": model}})

    def use_global_calendar(self) -> None:
        """Gives the global group a running monthly limit, for which it logs its time with or without copies."""
        self._apply({"resources": {"monthly": {"calendar": "10/month", "placement": "global"}}})
        with self._connect() as client:
            _post(client, f"/v1/leases/{_post(client, '/v1/resources/monthly/acquire', {})['id']}/release", {})

    def _apply(self, definitions: dict[str, Any]) -> None:
        path, url = self._cluster.folder / "budgets.json", f"http://{self.leader(self.name).http}"
        path.write_text(json.dumps(definitions))
        command = [str(self._cluster.binary), "resource", "apply", "--url", url, str(path)]
        done = subprocess.run(command, capture_output=True, text=True, env={}, timeout=_TIMEOUT_S)
        if done.returncode:
            raise Failed(f"resource apply failed: {done.stderr}")

    def fill(self, kind: str, tenants: Sequence[str]) -> None:
        """Bills one request to each tenant, in batches."""

        def send(first: int) -> None:
            request = {"resource": f"{self.name}.{kind}", "load": LOAD}
            with self._connect() as client:
                items = [request | {"lane": tenant} for tenant in tenants[first : first + _BATCH]]
                leases = _post(client, "/v1/acquire:batch", {"items": items})["items"]
                _post(client, "/v1/release:batch", {"items": [{"id": each["id"], "used": _USED} for each in leases]})

        with ThreadPoolExecutor(_CONNECTIONS) as pool:
            list(pool.map(send, range(0, len(tenants), _BATCH)))

    def acquire(self, kind: str, tenants: Iterable[str], load: dict[str, int] = LOAD) -> list[float | None]:
        """Acquires and releases for each tenant in turn, without retries.

        Returns the latency of each acquire in ms, or None if it was not granted.
        """
        latencies: list[float | None] = []
        report = {"used": _USED if load is LOAD else load}
        with self._connect() as client:
            client.call("GET", "/readyz")
            for tenant in tenants:
                body, sent = {"lane": tenant, "load": load, "wait_ms": 0}, time.perf_counter()
                status, lease = client.call("POST", f"/v1/resources/{self.name}.{kind}/acquire", body)
                latencies.append(1000 * (time.perf_counter() - sent) if status == 200 else None)
                if status == 200:
                    _post(client, f"/v1/leases/{lease['id']}/release", report)
        return latencies

    def gauge(self, name: str) -> float:
        """Returns a gauge of the region's group, from its leader."""
        time.sleep(_METRICS_CACHED_S)
        with contextlib.closing(Caller(self.leader(self.name).http, _TIMEOUT_S)) as client:
            found = re.search(rf'^{name}{{group="{self.name}"}} (\S+)', client.call("GET", "/metrics")[1], re.MULTILINE)
        if not found:
            raise Failed(f"the leader of {self.name} has no gauge {name}")
        return float(found[1])

    def copies(self) -> int:
        return int(self.gauge("ratequeue_budget_copies"))

    def log_indexes(self) -> dict[str, int]:
        return {group: state["last_log_index"] for group, state in self.get("/v1/cluster")["groups"].items()}

    def memory_mib(self) -> float:
        """Returns the median over its nodes, each of which also holds a replica of the global group."""
        pids = [self._cluster.processes[self._cluster.id_of(node)].pid for node in self._cluster.nodes_of(self.number)]
        return float(statistics.median(map(idle_memory.anonymous_bytes, pids))) / 2**20
