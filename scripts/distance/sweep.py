#!/usr/bin/env python3
"""Runs seeded workloads across three distant regions in the simulation, and compares them with the distance.

    scripts/distance/sweep.py --seeds 200
    scripts/distance/sweep.py --seed 7 --seeds 1 --keep

Exits with 1 if any seed exceeds a limit, or if over 5 % of the seeds miss a target.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tempfile
from collections import Counter
from functools import partial
from pathlib import Path

_HERE = Path(__file__).resolve().parent
_ROOT = _HERE.parents[1]
_MODULES = [str(_ROOT / path) for path in ("scripts/distance", "scripts/sim", "scripts/chaos", "tests/testnet")]
sys.path[1:1] = _MODULES

import pinned  # noqa: E402
import world  # noqa: E402
from cases import draw  # noqa: E402
from oracles import Verdict, judge  # noqa: E402

# A run whose simulated clock stands still for this much real time has hung.
_HANG_S = 300.0
_MISSES_MAX = 0.05


def run(machine: Path, binary: Path, keep: bool, seed: int) -> tuple[Verdict, Path]:
    """Runs one seed on this process's core. Its directory is kept if something is wrong."""
    directory = Path(tempfile.mkdtemp(prefix=f"distance-{seed}-"))
    start = f"import sys; sys.path[:0] = {_MODULES!r}; import phases; phases.main()"
    command = [sys.executable, "-S", "-c", start, str(binary), str(seed), str(directory)]
    ran = world.run(machine, seed, command, world.cores()[0], directory / "play.log", _HANG_S)
    if ran.is_whole and ran.code == 0:
        verdict = judge(draw(seed), json.loads((directory / "result.json").read_text()))
    else:
        last = (directory / "play.log").read_text(errors="replace").splitlines()[-3:]
        verdict = Verdict([f"the run ended with {ran.code} after {ran.simulated_s:.1f} s: {' | '.join(last)}"])
    if not (keep or verdict.violations):
        shutil.rmtree(directory)
    return verdict, directory


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/ratequeue"))
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=200, help="the number of seeds")
    parser.add_argument("--keep", action="store_true", help="keep the logs and the requests of each seed")
    args = parser.parse_args()
    if args.seeds < 1:
        parser.error("--seeds must be at least 1")
    try:
        world.check_program(args.binary)
        machine = world.library(_ROOT / "target" / "sim")
    except (OSError, world.Unable) as error:
        parser.error(str(error))

    seeds = range(args.seed, args.seed + args.seeds)
    judged: Counter[str] = Counter()
    missed: Counter[str] = Counter()
    violations = 0
    with pinned.pool(len(world.cores())) as pool:
        results = pool.map(partial(run, machine, args.binary.resolve(), args.keep), seeds)
        for seed, (verdict, directory) in zip(seeds, results, strict=True):
            print(draw(seed))
            for target, (figure, is_met) in verdict.targets.items():
                print(f"  {'ok' if is_met else 'MISSED':6}  {target}: {figure}", flush=True)
                judged[target] += 1
                missed[target] += not is_met
            for violation in verdict.violations:
                print(f"  VIOLATION  {violation}", flush=True)
            violations += len(verdict.violations)
            if directory.exists():
                print(f"  kept {directory}")

    for target, count in judged.items():
        print(f"{target}: met in {count - missed[target]} of {count} seeds")
    print(f"violations: {violations}")
    return int(violations > 0 or any(missed[target] > _MISSES_MAX * count for target, count in judged.items()))


if __name__ == "__main__":
    sys.exit(main())
