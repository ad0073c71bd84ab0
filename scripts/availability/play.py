"""Runs the case in DIRECTORY/run.json, in the simulation or on real processes, and writes result.json beside it."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import random
import signal
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import net
from launcher import end_on_signals
from layout import Failed, Layout
from stage import Nodes, Stage

from . import leaders, shedding
from .cases import Case
from .record import Record
from .sickness import Sickness, set_links
from .workers import Workers

_NODES = 3
_WARM_UP_S = 3.0
# A node that has not exited this long after SIGTERM is killed, as by a service manager.
_STOP_S = 10.0
_RECOVERY_S = 30.0
_ERRORS = ("panicked at", "a follower has lost entries", "the group has failed")


@contextlib.contextmanager
def _staged(binary: Path, case: Case, directory: Path, is_real: bool) -> Iterator[Stage]:
    rng = random.Random(case.seed)
    with contextlib.ExitStack() as stack:
        if is_real:
            end_on_signals()
            network = stack.enter_context(net.running("av", case.regions, _NODES, 0, has_node_namespaces=True))
            stage = Stage(Nodes(binary, network, directory, None), directory, rng)
            stage.shim_disks()
        else:
            # This module loads only inside the simulation.
            import simulated

            layout = Layout("sim", case.regions, _NODES, "127.0.0.0/27")
            stage = simulated.Simulated(simulated.Machines(binary, layout, directory, None, False), directory, rng, 0)
        set_links(stage, case, itertools.permutations(stage.ids, 2))
        try:
            stage.nodes.start()
            yield stage
        finally:
            for process in stage.nodes.processes.values():
                process.kill()
                process.wait()


class Run:
    def __init__(self, stage: Stage, case: Case, is_real: bool, is_oracle: bool) -> None:
        self._stage, self._case, self._is_oracle = stage, case, is_oracle
        self._sickness = Sickness(stage, case, is_real)
        self._workers = Workers(stage, case, self._sickness.regions, _WARM_UP_S)
        self._began_unix_s = time.time() - self._workers.now()
        self._stopped: int | None = None
        self._stopped_led: list[str] = []
        self._shed = 0

    async def play(self) -> None:
        """Runs the workers through the fault, and then ends the fault."""
        stage, case, workers = self._stage, self._case, self._workers
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(workers.run())
            await workers.sleep_until(0)
            fault = tasks.create_task(self._fault())
            if case.stop:
                await workers.sleep_until(case.stop_at_s)
                await self._stop_node()
            if case.row == "copies":
                await workers.probe_copies()
            await workers.sleep_until(case.end_s)
            workers.stop()
            fault.cancel()
            await asyncio.wait([fault])
            stage.start(*sorted(stage.down))

    async def _fault(self) -> None:
        if self._is_oracle:
            self._stage.kill(self._sickness.node)
        else:
            await self._sickness.run()

    async def _stop_node(self) -> None:
        stage, case, sickness = self._stage, self._case, self._sickness
        current = leaders.latest(stage)
        node = sickness.neighbors[0]
        if case.row == "election":
            node = current[sickness.group]
        elif case.row == "backlog":
            followers = [each for each in sickness.neighbors if each != current[sickness.group]]
            node = min(followers, key=lambda each: each == current["global"])
        self._stopped, self._stopped_led = node, [group for group, leader in current.items() if leader == node]

        process = stage.nodes.processes[node]
        stage.require(process.poll() is None, f"node {node} has exited with {process.returncode}")
        # The node's counters restart with it. One that is too sick to respond must still be stopped.
        with contextlib.suppress(OSError):
            self._count_shed(node)
        stage.down.add(node)
        process.send_signal(signal.Signals[case.stop])
        while process.poll() is None:
            if self._workers.now() > case.stop_at_s + _STOP_S:
                process.kill()
            await asyncio.sleep(0.05)
        if case.down_s:
            await asyncio.sleep(case.down_s)
            stage.start(node)
            sickness.restarted(node)

    def _count_shed(self, node: int) -> None:
        status, metrics = self._stage.nodes.get(self._stage.node(node), "/metrics")
        self._stage.require(status == 200, f"GET /metrics of node {node} returned {status}")
        self._shed += shedding.parse(str(metrics))[shedding.SHED]

    def _replicas_agree(self) -> bool:
        stage = self._stage
        with contextlib.suppress(OSError):
            views = [stage.nodes.get(node, "/v1/cluster")[1]["groups"] for node in stage.by_id.values()]
            digests = {(group, state["digest"]) for view in views for group, state in view.items()}
            return len(digests) == len(stage.regions) + 1
        return False

    def finish(self) -> Record:
        """Waits for the cluster to recover, and returns the record."""
        stage, workers, counted = self._stage, self._workers, {}
        try:
            stage.wait_ready()
            stage.until("all replicas have the same state", self._replicas_agree, _RECOVERY_S)
            for name in workers.ample:
                counted[name] = stage.ask("GET", f"/v1/resources/{name}/usage")[1]["limits"]["limit"]["used"]
            for node in stage.ids:
                self._count_shed(node)
        except (Failed, OSError) as error:
            stage.breaches.append(f"no recovery: {error}")
        for node, text in itertools.product(stage.ids, _ERRORS):
            stage.require(text not in stage.said(node), f"node {node} has logged {text!r}")
        return Record(
            began=datetime.fromtimestamp(self._began_unix_s, UTC).strftime("%H:%M:%S.%f")[:-3],
            sick_node=self._sickness.node,
            links=self._sickness.links,
            stopped_node=self._stopped,
            stopped_led=self._stopped_led,
            elections=[(at - self._began_unix_s, group, node) for at, group, node in leaders.elections(stage)],
            streams=workers.streams,
            grants=workers.grants,
            errors=workers.errors,
            probes=workers.probes,
            counted=counted,
            shed=self._shed,
            violations=stage.breaches,
        )


def main() -> None:
    directory = Path(sys.argv[1])
    settings = json.loads((directory / "run.json").read_text())
    case = Case(**settings["case"])
    with _staged(Path(settings["binary"]), case, directory, settings["is_real"]) as stage:
        run = Run(stage, case, settings["is_real"], settings["is_oracle"])
        asyncio.run(run.play())
        (directory / "result.json").write_text(json.dumps(run.finish()))
