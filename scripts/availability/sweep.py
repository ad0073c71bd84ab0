#!/usr/bin/env python3
"""Runs clusters with lasting faults, and checks that a sick node does no more harm than a dead one.

    scripts/availability/sweep.py --seeds 100 --baseline OLDER_BINARY
    scripts/availability/sweep.py --seed 7 --keep
    scripts/availability/sweep.py --real --seeds 5      each row once on real processes; needs root

Exits with 1 if any run violates a guarantee, or if too many seeds miss a target: over 5 % of all seeds, or over 5 % of
a row, rounded up. Run sdk/python/install.sh first.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[2]
_MODULES = [str(_ROOT / path) for path in ("scripts", "scripts/sim", "scripts/chaos", "tests/testnet")]
sys.path[:1] = _MODULES

import pinned  # noqa: E402
import world  # noqa: E402

from availability import safety, targets  # noqa: E402
from availability.cases import ROWS, Case, draw  # noqa: E402
from availability.record import Record  # noqa: E402

_PYTHON = str(_ROOT / "sdk/python/.venv/bin/python")
# A real run that takes this long has hung, and so has a simulation whose clock stands still for this long.
_HANG_S = 300
_MISSES_MAX = 0.05


class RunFailed(Exception):
    """A run ended without a record."""


@dataclasses.dataclass
class Verdict:
    directory: Path
    figures: list[targets.Figure] = dataclasses.field(default_factory=list)
    violations: list[str] = dataclasses.field(default_factory=list)
    timeline: str = ""

    @property
    def is_met(self) -> bool:
        return not self.violations and all(figure.is_met for figure in self.figures)


def _play(args: argparse.Namespace, case: Case, verdict: Verdict, name: str) -> Record:
    """Plays the "run", the "oracle" or the "baseline" of a case, and adds its violations to the verdict."""
    directory, binary = verdict.directory / name, (args.baseline if name == "baseline" else args.binary).resolve()
    directory.mkdir()
    settings = {"binary": str(binary), "is_real": args.real, "is_oracle": name == "oracle"}
    (directory / "run.json").write_text(json.dumps(settings | {"case": dataclasses.asdict(case)}))
    paths = [str(args.client.resolve()), *_MODULES]
    start = f"import sys; sys.path[:0] = {paths!r}; from availability import play; play.main()"
    command, log = [_PYTHON, "-c", start, str(directory)], directory / "play.log"
    if args.real:
        with log.open("wb") as output:
            command = ["timeout", "--foreground", str(_HANG_S), *command]
            code = subprocess.call(command, stdout=output, stderr=output, env={"PATH": os.environ["PATH"]})
    else:
        ran = world.run(args.machine, case.seed, command, world.cores()[0], log, _HANG_S)
        code = ran.code or int(not ran.is_whole)
    if code:
        raise RunFailed(f"{name}: ended with {code}: {' | '.join(log.read_text(errors='replace').splitlines()[-3:])}")
    record: Record = json.loads((directory / "result.json").read_text())
    found = [*record["violations"], *safety.violations(record), *safety.log_violations(binary, directory)]
    verdict.violations += [f"{name}: {text}" for text in found]
    return record


def _timeline(run: Record) -> str:
    events = [f"node {run['sick_node']} from {run['began']}"]
    if run["stopped_node"]:
        events.append(f"node {run['stopped_node']} stops")
    events.append(f"leaders { ({group: node for at, group, node in run['elections'] if at < 0}) }")
    events += [f"{at:.1f} s {group}={node}" for at, group, node in run["elections"] if at >= 0][:8]
    return ", ".join(events)


def _run_case(args: argparse.Namespace, case: Case) -> Verdict:
    verdict = Verdict(Path(tempfile.mkdtemp(prefix=f"availability-{case.seed}-")))
    try:
        run, reference = _play(args, case, verdict, "run"), None
        if case.row == "sick":
            reference = _play(args, case, verdict, "oracle")
        elif case.row == "healthy" and args.baseline:
            reference = _play(args, case, verdict, "baseline")
        verdict.figures, verdict.timeline = list(targets.judge(case, run, reference)), _timeline(run)
    except RunFailed as error:
        verdict.violations.append(str(error))
    # A simulated miss can be reproduced, but a real one cannot.
    if not (args.keep or verdict.violations or (args.real and not verdict.is_met)):
        shutil.rmtree(verdict.directory)
    return verdict


def _run_all(args: argparse.Namespace, cases: list[Case]) -> Iterator[Verdict]:
    if args.real:
        yield from map(partial(_run_case, args), cases)
        return
    # Python reads the clock when it compiles a module, so a stale cache would change the run of a seed.
    subprocess.call([_PYTHON, "-m", "compileall", "-qq", args.client, Path(__file__).parent, *_MODULES[1:]])
    with pinned.pool(min(args.jobs, len(world.cores()))) as pool:
        yield from pool.map(partial(_run_case, args), cases)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/debug/ratequeue"))
    parser.add_argument("--baseline", type=Path, help="a binary for the row `healthy`, which else allows no election")
    parser.add_argument("--client", type=Path, default=_ROOT / "sdk/python/src", help="the Python client's sources")
    parser.add_argument("--seed", type=int, nargs="+", default=[1], help="the first seed, or several seeds")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds from each --seed")
    parser.add_argument("--row", choices=ROWS, help="draw every case from this row")
    parser.add_argument("--real", action="store_true", help="run real processes in network namespaces")
    parser.add_argument("--jobs", type=int, default=len(world.cores()), help="the most simulations at a time")
    parser.add_argument("--keep", action="store_true", help="keep the nodes' logs and the record of each run")
    parser.add_argument("--list", action="store_true", help="print the cases without running them")
    args = parser.parse_args()
    if min(args.seeds, args.jobs, *args.seed) < 1:
        parser.error("--seed, --seeds and --jobs must be at least 1")
    if args.list:
        return args
    if not Path(_PYTHON).exists():
        parser.error("the Python client is not installed: run sdk/python/install.sh")
    if not (args.client / "ratequeue").is_dir():
        parser.error(f"{args.client} has no package `ratequeue`")
    if args.real and os.geteuid() != 0:
        parser.error("--real needs root")
    try:
        for binary in filter(None, (args.binary, args.baseline)):
            world.check_program(binary)
        args.machine = None if args.real else world.library(_ROOT / "target" / "sim")
    except (OSError, world.Unable) as error:
        parser.error(str(error))
    return args


def _show(case: Case, verdict: Verdict) -> None:
    lines = [f"{'ok' if figure.is_met else 'MISSED':6}  {figure.text}" for figure in verdict.figures]
    lines += [f"VIOLATION  {text}" for text in verdict.violations]
    if verdict.timeline and (verdict.directory.exists() or not verdict.is_met):
        lines.append(verdict.timeline)
    if verdict.directory.exists():
        lines.append(f"kept {verdict.directory}")
    print(case, *lines, sep="\n  ", flush=True)


def main() -> int:
    args = _arguments()
    cases = [draw(first + offset, args.row) for first in args.seed for offset in range(args.seeds)]
    if args.list:
        print(*cases, sep="\n")
        return 0
    judged = Counter(case.row for case in cases)
    missed: Counter[str] = Counter()
    violations = 0
    for case, verdict in zip(cases, _run_all(args, cases), strict=True):
        _show(case, verdict)
        missed[case.row] += not verdict.is_met
        violations += len(verdict.violations)
    for row, count in judged.items():
        print(f"{row}: met in {count - missed[row]} of {count} seeds")
    print(f"violations: {violations}")
    has_bad_row = any(missed[row] > math.ceil(_MISSES_MAX * count) for row, count in judged.items())
    return int(violations > 0 or has_bad_row or missed.total() > _MISSES_MAX * len(cases))


if __name__ == "__main__":
    sys.exit(main())
