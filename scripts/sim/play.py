"""A run within a simulated machine: play.py FOLDER, which has wish.json. Everything up to the judgement."""
from __future__ import annotations

import json
import random
import sys
from pathlib import Path

_HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(_HERE.parent / "chaos"), str(_HERE.parents[1] / "tests" / "testnet")]

import foundings  # noqa: E402
import nemesis  # noqa: E402
import simulated  # noqa: E402
from cycle import cycle  # noqa: E402
from scenarios import ONE_REGION, Scenario  # noqa: E402

_RTT_MS = 40.0
# Not in all runs: a cycle restarts every node, and so hides what one fault leaves in memory for the next.
_CYCLES_ONE_IN = 5


def staged(scenario: Scenario, binary: Path, folder: Path, seed: int) -> simulated.Simulated:
    nodes = scenario.nodes + scenario.strangers
    plan = simulated.one_region(nodes) if scenario.regions == ONE_REGION else simulated.regions(scenario.regions, nodes)
    members = list(range(1, scenario.nodes + 1)) if scenario.strangers else None
    machines = simulated.Machines(binary, plan, folder, members, scenario.has_disks)
    machines.checkpoint_interval = scenario.checkpoint_interval
    stage = simulated.Simulated(machines, folder, random.Random(f"{scenario.name} {seed}"), seed * scenario.faults_min)
    if scenario.regions != ONE_REGION:
        stage.set_rtt(_RTT_MS)
    if scenario.has_rough_founding:
        foundings.found(stage, seed)
    else:
        machines.start()
    return stage


def main() -> None:
    folder = Path(sys.argv[1])
    wish = json.loads((folder / "wish.json").read_text())
    scenario = Scenario(**wish["scenario"])
    stage = staged(scenario, Path(wish["binary"]), folder, wish["seed"])
    after_fault = None if wish["seed"] % _CYCLES_ONE_IN else cycle
    # One client keeps up with any number of callers here. Where clients are killed, another has to live on.
    clients = 2 if "dead_clients" in scenario.faults else 1
    played = nemesis.play(scenario, stage, wish["seed"], wish["seconds"], clients, after_fault)
    nemesis.write(folder / "result.json", vars(played) | {"covered": stage.covered})


if __name__ == "__main__":
    main()
