"""The cluster of a run, on loopback, and its resources."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from launcher import Failed, LocalCluster, eventually

from .. import shedding
from ..record import RATE_QUOTA, RATE_WINDOW_S
from . import outages
from .cases import Case
from .record import Period, Snapshot
from .slowdown import Slowdown

# The resources whose limits are never reached.
AMPLE = ("main", "other")
_HELD_TTL_MS = 5_000
# Longer than a run, so that a leaked lease is still held at its end.
_LONG_MS = 600_000
_ERRORS = ("panicked at", "a follower has lost entries", "the group has failed")
_GROUPS = {"relayed": "far", "global": "global"}
_GRANTED = re.compile(r'^ratequeue_acquires_total\{resource="(\w+)",outcome="granted"\} (\S+)$', re.MULTILINE)
_DUPLICATES = re.compile(r'^ratequeue_fast_duplicate_keys_total\{resource="(\w+)"\} (\S+)$', re.MULTILINE)


def _definitions(case: Case) -> dict[str, dict[str, Any]]:
    def rate(quota: int, window_ms: int) -> dict[str, Any]:
        return {"rate": {"kind": "rate", "cost": "one", "quota": quota, "window_ms": window_ms}}

    def slots(quota: int) -> dict[str, Any]:
        return {"slots": {"kind": "concurrency", "quota": quota}}

    grants = {"grants": "fast"} if case.resource == "fast" else {}
    limits = rate(10**9, _LONG_MS) | slots(10**6)
    billed = {"limits": limits, "budgets": ["tenant:{lane}"]}
    ample = {"limits": limits, **grants}
    own: dict[str, dict[str, Any]] = {
        **{f"tenant:{lane}": {"limits": rate(10**9, _LONG_MS)} for lane in ("default", "bystander", "paused")},
        **dict.fromkeys(("main", "capacity"), ample if grants else billed),
        case.paused_resource: billed,
        "other": ample,
        "exhausted": {"limits": rate(1, _LONG_MS), **grants},
        "held": {"limits": slots(100), "lease": {"default_ttl_ms": _HELD_TTL_MS}},
        "queue": {"limits": slots(100), "queue": {"max_wait_ms": _LONG_MS}},
        "lock": {"limits": slots(1)},
        "rate": {"limits": rate(RATE_QUOTA, RATE_WINDOW_S * 1000)},
    }
    placement = _GROUPS.get(case.resource, "home")
    return {name: {"placement": placement, "lease": {"default_ttl_ms": _LONG_MS}} | spec for name, spec in own.items()}


class Nodes(LocalCluster):
    """The clients know only the nodes of the region `home`."""

    def __init__(self, binary: Path, directory: Path, case: Case) -> None:
        super().__init__(binary, directory)
        self.slowdown = Slowdown(directory)
        self.environment["TOKIO_WORKER_THREADS"] = "1"
        self._case = case
        self._resources = _definitions(case)
        self.home = list(range(1, case.nodes + 1))
        self.describe("home", *self.home)
        if case.resource == "relayed":
            self.describe("far", *(node + case.nodes for node in self.home))
        self.urls = [self.client(node).url for node in self.home]

    def set_up(self) -> None:
        for node in self.regions:
            self.spawn(node, env=self.slowdown.add_node())
        self.form(attempts=3)
        for name, spec in self._resources.items():
            self.ask("PUT", f"resources/{name}", spec)
        self.ask("POST", "resources/queue/pause", {})
        self.ask("POST", "resources/tenant:paused/pause", {})
        path = f"/v1/resources/{self._case.paused_resource}/acquire"
        status, problem = self.call(self.home[0], "POST", path, {"lane": "paused"})
        if status != 429 or problem["code"] != "paused":
            raise Failed(f"an acquire of the paused tenant returned {status}: {problem}")
        lease = self.ask("POST", "resources/exhausted/acquire", {})
        self.ask("POST", f"leases/{lease['id']}/release", {})

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        """Returns the body of a request that must succeed. Retries while the cluster is unavailable."""

        def respond() -> tuple[int, Any] | None:
            responses = (self.call(node, method, f"/v1/{path}", body) for node in self.home)
            return next((each for each in responses if 0 < each[0] < 500), None)

        status, result = eventually(f"a node responds to {method} {path}", respond, every_s=0.2)
        if status >= 300:
            raise Failed(f"{method} {path} returned {status}: {result}")
        return result

    def contacted(self) -> int:
        """Returns the node to which clients send their acquires."""
        response, _ = self.client(self.home[0]).send("GET", "/v1/resources/main")
        url = response.getheader("ratequeue-leader")
        return self.home[self.urls.index(url)] if url in self.urls else self.home[0]

    @contextmanager
    def suspended(self, node: int) -> Iterator[None]:
        self.processes[node].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.processes[node].send_signal(signal.SIGCONT)

    def lease_ids(self, resource: str) -> list[str]:
        """Returns the held leases and then the queue, up to one page."""
        return [lease["id"] for lease in self.ask("GET", f"resources/{resource}/leases?limit=1000")["items"]]

    def snapshot(self) -> Snapshot:
        terms: dict[str, int] = {}
        for view in self.views(self.regions).values():
            for group, state in view["groups"].items():
                terms[group] = max(terms.get(group, 0), state["term"])
        return Snapshot(self.lease_ids("held"), self.lease_ids("queue"), terms)

    def remaining_leases(self) -> dict[str, int]:
        return {name: count for name in self._resources if (count := len(self.lease_ids(name)))}

    def counted(self) -> dict[str, int]:
        return {name: self.ask("GET", f"resources/{name}/usage")["limits"]["rate"]["used"] for name in AMPLE}

    def metrics(self) -> tuple[dict[str, int], int]:
        """Returns the metrics of shedding.py, and the idempotency keys that got a lease of an ample resource."""
        text = "\n".join(self.client(node).ok("GET", "/metrics") for node in self.regions)
        granted, duplicates = (
            sum(round(float(count)) for name, count in samples.findall(text) if name in AMPLE)
            for samples in (_GRANTED, _DUPLICATES)
        )
        return dict(shedding.parse(text)), granted - duplicates

    def outages(self, zero_unix_s: float, suspended: dict[int, Period]) -> list[Period]:
        group = _GROUPS.get(self._case.resource, "home")
        logs = (self.log_of(node).read_text(errors="replace") for node in self.regions)
        reports = [report for log in logs for report in outages.reports(log, group, zero_unix_s)]
        if not any(report.leader and report.at < 0 for report in reports):
            raise Failed(f"the logs name no leader of the group {group}")
        return outages.find(reports, self.home, suspended)

    def errors(self) -> Iterator[str]:
        for node, process in self.processes.items():
            if process.poll() is not None:
                yield f"node {node} has exited with {process.returncode}"
            log = self.log_of(node).read_text(errors="replace")
            yield from (f"node {node} has logged {text!r}" for text in _ERRORS if text in log)
