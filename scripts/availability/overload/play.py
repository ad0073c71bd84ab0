"""Plays a case and its oracle at the same time, so that the machine's other load affects both alike.

The "oracle" is the same run without the event.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from launcher import Client, Failed, eventually

from .. import safety, shedding
from . import batch_loop, capacity, schedule, targets
from .cases import Case
from .clients import Clients
from .nodes import Nodes
from .record import Period, Probe, Record, Snapshot
from .workers import Worker

_PROBE_EVERY_S = 1.0
# The default of a Kubernetes probe.
_PROBE_TIMEOUT_S = 1.0
# The nodes stay slow for this long after the last call has started.
_TAIL_S = 1.0
# The time for the remaining calls, and then for deferred releases and clean-ups, on nodes at full speed.
_SETTLE_S = 40.0
# A node's metrics are up to a second old.
_SETTLED_FOR_S = 1.0


class Run:
    """Its processes end when `stack` closes."""

    def __init__(
        self, stack: contextlib.ExitStack, case: Case, binary: Path, clients: Clients, directory: Path
    ) -> None:
        directory.mkdir()
        self._case, self._directory = case, directory
        self._has_event = directory.name != "oracle"
        self.nodes = stack.enter_context(Nodes(binary, directory, case))
        self._heavy = Worker(stack, clients, case.client, directory / "heavy")
        self._bystanders = Worker(stack, clients, case.client, directory / "bystanders")
        self._workers = self._heavy, self._bystanders
        self._zero = 0.0
        self._suspended: dict[int, Period] = {}

    def play(self, calls_per_s: float) -> Record:
        case, nodes = self._case, self.nodes
        self._heavy.prepare(schedule.heavy_calls(case, calls_per_s, self._has_event), nodes.urls, case.outage)
        self._bystanders.prepare(schedule.bystander_calls(case), nodes.urls, case.outage)
        self._zero = time.monotonic() - schedule.START_S + 0.5
        for worker in self._workers:
            worker.start(self._zero)
        contacted = nodes.contacted()
        before = eventually("the holders and the waiters are in place", self._standing, -schedule.START_S, 0.2)
        nodes.slowdown.start(case.model, case.slowdown)

        batches = batch_loop.batch_sizes(case.tasks - case.client_tasks) if self._has_event else []
        with ThreadPoolExecutor(len(nodes.urls) + len(batches)) as pool:
            probes = pool.map(self._probe, nodes.urls)
            self._sleep_until(0)
            until = self._zero + case.event_s
            # The loop uses every node, or the bystanders' client would avoid it by leaving the leader.
            addresses = itertools.cycle(nodes.addresses[node] for node in nodes.home)
            loops = [pool.submit(batch_loop.retry, next(addresses), size, until) for size in batches]
            busy = self._event(contacted)
            self._sleep_until(case.end_s + _TAIL_S)
        nodes.slowdown.stop()

        record = Record(calls_per_s, [], before, nodes.snapshot(), [probe for each in probes for probe in each])
        record.busy, record.batched = busy, dict(sum((loop.result() for loop in loops), Counter()))
        self._settle(record)
        (self._directory / "result.json").write_text(json.dumps(dataclasses.asdict(record)))
        return record

    def _event(self, contacted: int) -> float:
        """Returns the share of the event for which the busiest request thread worked."""
        case, nodes = self._case, self.nodes
        began = nodes.slowdown.busy_s()
        if self._has_event and case.event == "suspension":
            since = self._now()
            with nodes.suspended(contacted):
                self._sleep_until(case.event_s)
            self._suspended[contacted] = Period(since, self._now())
        self._sleep_until(case.event_s)
        return max(now - then for now, then in zip(nodes.slowdown.busy_s(), began, strict=True)) / case.event_s

    def _standing(self) -> Snapshot | None:
        snapshot = self.nodes.snapshot()
        expected = schedule.STANDING * len(self._workers)
        return snapshot if len(snapshot.held) == len(snapshot.waiting) == expected else None

    def _now(self) -> float:
        return time.monotonic() - self._zero

    def _sleep_until(self, at_s: float) -> None:
        time.sleep(max(0, at_s - self._now()))

    def _probe(self, url: str) -> list[Probe]:
        client, probes = Client(url, timeout_s=_PROBE_TIMEOUT_S), []
        for step in range(round(self._case.end_s / _PROBE_EVERY_S)):
            self._sleep_until(at_s := step * _PROBE_EVERY_S)
            probes.append(Probe(at_s, client.try_request("GET", "/readyz")[0]))
        return probes

    def _settle(self, record: Record) -> None:
        """Lets the clients finish, and completes the record."""
        nodes = self.nodes
        nodes.ask("POST", "resources/queue/resume", {})
        for worker in self._workers:
            worker.release_held()

        deadline = time.monotonic() + _SETTLE_S
        record.metrics, record.granted = nodes.metrics()
        while True:
            time.sleep(_SETTLED_FOR_S)
            if self._has_settled(record) or time.monotonic() > deadline:
                break
        record.counted = nodes.counted()
        record.outages = nodes.outages(time.time() - self._now(), self._suspended)
        record.violations += nodes.errors()
        nodes.kill(*nodes.regions)
        record.violations += safety.log_violations(nodes.binary, self._directory)

    def _has_settled(self, record: Record) -> bool:
        """Updates the record. The grants must have stopped too, because a deferred cleanup could cause more."""
        has_open_calls = any(worker.has_open_calls() for worker in self._workers)
        granted_before = record.granted
        record.calls = [call for worker in self._workers for call in worker.history()]
        record.leaked = self.nodes.remaining_leases()
        record.metrics, record.granted = self.nodes.metrics()
        is_busy = has_open_calls or record.granted != granted_before or record.metrics.get(shedding.OVERLOADED)
        return not is_busy and not targets.leaked(self._case, record)


def play(case: Case, names: tuple[str, ...], clients: Clients, directory: Path) -> dict[str, Record]:
    """Returns a record for each name. All runs get the load that the capacity of "run" determines."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        runs = {name: Run(stack, case, clients.binary, clients, directory / name) for name in names}
        list(pool.map(lambda run: run.nodes.set_up(), runs.values()))
        nodes = runs["run"].nodes
        address = nodes.addresses[nodes.contacted()]
        nodes.slowdown.start(case.model, case.slowdown)
        calls_per_s = capacity.measure(address, nodes.slowdown)
        nodes.slowdown.stop()
        if calls_per_s < schedule.CAPACITY_MIN:
            raise Failed(f"the capacity is only {calls_per_s:.0f} calls a second: lower --slowdown")
        return dict(zip(runs, pool.map(lambda run: run.play(calls_per_s), runs.values()), strict=True))
