"""Runs one case inside the simulation: its arguments are BINARY SEED DIRECTORY. Writes result.json there."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
import json
import math
import sys
import time
from pathlib import Path

import simulated
from calls import Caller
from cases import BATCH_ITEMS, REGIONS, Case, draw
from history import History
from regional_workers import Json, Nodes, Target

_IDLE_REQUESTS = 4
_IDLE_PAUSE_S = 0.4
# The idle resource has this many times the quota, so that none of its requests has to wait.
_IDLE_SCALE = 100
# A worker's acquire takes up to this many round trips beyond its wait for the quota.
_CYCLE_ROUND_TRIPS = 6
_CUT_S = 30.0
_PROBE_INTERVAL_S = 1.0
_PROBE_TIMEOUT_S = 4.0


class Run:
    """Three regions of three nodes, and the phases of a case."""

    def __init__(self, binary: Path, case: Case, directory: Path) -> None:
        self.case = case
        self.cluster = simulated.Machines(binary, simulated.regions(len(REGIONS), 3), directory, None, False)
        with self.cluster.file.open("a") as file:
            file.write(f"\n[global]\nround_trip_ms = {case.longest_ms}\n")
        self.region_of = {self.cluster.id_of(node): node.region for node in self.cluster.nodes()}
        for (one, here), (other, there) in itertools.permutations(self.region_of.items(), 2):
            simulated._machine.machine_delay(one, other, case.round_trip_ms(here, there) * 500)
        self.cluster.start()
        contacted = {region: self.cluster.nodes_of(region)[(case.seed + region) % 3].http for region in REGIONS}
        self.nodes = Nodes(Caller(contacted, History(directory / "history.jsonl")))

    async def leader(self, region: int) -> tuple[int, int | None]:
        """Returns the term and the leader of the global group, as a region knows them."""
        group = (await self.nodes.send(region, "GET", "cluster", {}))["groups"]["global"]
        return group["term"], group.get("leader")

    async def target(self, name: str, scale: int = 1, *, is_local: bool = False) -> Target:
        case, target = self.case, Target(self.nodes, self.case, name)
        is_global = case.path == "global" and not is_local
        await target.create(case.home, "global" if is_global else self.cluster.region_name(case.home), scale)
        return target

    async def idle(self) -> Json:
        """Acquires a resource far below its quota, and notes where the global leader is."""
        target = await self.target("idle", _IDLE_SCALE)
        # The other regions learn of a new resource half a round trip after its creator.
        await asyncio.sleep(self.case.longest_ms / 1000)
        before = await self.leader(self.case.home)

        async def work(region: int) -> None:
            for _ in range(_IDLE_REQUESTS):
                await target.call(region)
                await asyncio.sleep(_IDLE_PAUSE_S)

        await asyncio.gather(*map(work, self.case.sources))
        leaders = {before[1], (await self.leader(self.case.home))[1]}
        return _results(target) | {"leaders": [self.region_of[leader] for leader in leaders if leader]}

    async def saturated(self) -> Json:
        """Saturates the resource, and beside it a twin whose workers are all in its region."""
        case = self.case
        far, near = await self.target("far"), await self.target("near", is_local=True)
        # A calendar window that resets in the last seconds would be counted for only one of the two.
        until_reset_s = -time.time() % 60
        if case.saturated_s - 8 < until_reset_s < case.saturated_s + 1:
            await asyncio.sleep(10)

        # Enough for one window's quota to be in flight while the next one's waits.
        seconds = 2 * min(case.window_ms, 2_000) / 1000 + _CYCLE_ROUND_TRIPS * case.longest_ms / 1000
        workers = math.ceil(case.size * case.members * seconds / (BATCH_ITEMS if case.request == "batch" else 1))

        async def work(target: Target, region: int) -> None:
            while True:
                await target.call(region)

        began, began_wall = time.monotonic(), time.time()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(case.saturated_s), asyncio.TaskGroup() as tasks:
                for region in itertools.islice(itertools.cycle(case.sources), workers):
                    tasks.create_task(work(far, region))
                    tasks.create_task(work(near, case.home))
        return {"began": began, "began_wall": began_wall, "far": _results(far), "near": _results(near)}

    async def cut(self) -> Json:
        """Cuts one link, and acquires a global resource in every region."""
        limit = {"kind": "rate", "quota": 1_000_000, "window_ms": 60_000}
        await self.nodes.send(1, "PUT", "resources/probe", {"placement": "global", "limits": {"limit": limit}})
        leaders = {await self.leader(1)}
        for (one, here), (other, there) in itertools.permutations(self.region_of.items(), 2):
            if {here, there} == set(self.case.cut):
                simulated._machine.machine_cut(one, other, 1)
        began, failed_s = time.monotonic(), [0.0]

        async def probe(region: int) -> None:
            while time.monotonic() < began + _CUT_S:
                lease = await self.nodes.send(region, "POST", "resources/probe/acquire", {}, None, _PROBE_TIMEOUT_S)
                if lease.get("state") != "held":
                    failed_s.append(time.monotonic() - began)
                leaders.add(await self.leader(region))
                await asyncio.sleep(_PROBE_INTERVAL_S)

        await asyncio.gather(*map(probe, REGIONS))
        return {"outage_s": max(failed_s), "leader_changes": sum(leader is not None for _, leader in leaders) - 1}

    async def play(self) -> Json:
        result = {"idle": await self.idle(), "saturated": await self.saturated()}
        # A cut does not depend on the workload, and takes as long as all the rest.
        return result | ({"cut": await self.cut()} if self.case.path == "global" else {})


def _results(target: Target) -> Json:
    return {"grants": [dataclasses.asdict(grant) for grant in target.grants], "errors": list(target.errors)}


def main() -> None:
    binary, seed, directory = Path(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])
    run = Run(binary, draw(seed), directory)
    result = asyncio.run(run.play())
    for process in run.cluster.processes.values():
        if process.poll() is not None:
            raise SystemExit(f"a node has exited with {process.returncode}")
        process.kill()
        process.wait()
    (directory / "result.json").write_text(json.dumps(result))


if __name__ == "__main__":
    main()
