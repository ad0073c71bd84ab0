#!/usr/bin/env python3
"""Overloads slowed nodes on loopback, and checks that the overload ends when the load does.

    scripts/availability/overload/sweep.py --seeds 40
    scripts/availability/overload/sweep.py --seed 7 --keep
    scripts/availability/overload/sweep.py --seed 7 12 --no-oracle
    scripts/availability/overload/sweep.py --event retry_loop --event-s 20 --client-tasks 1024
    scripts/availability/overload/sweep.py --event surge --factor 2 --nodes 3 --client asyncio

Exits with 1 if any run violates a guarantee, or if over 5 % of the seeds miss a target. Run sdk/python/install.sh and
`sdk/typescript/check.sh prepare` first.
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import fields
from functools import partial
from http.client import HTTPException
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[3]
sys.path[:1] = [str(_ROOT / path) for path in ("scripts", "tests/testnet")]

from launcher import Failed, end_on_signals  # noqa: E402

from availability.overload.cases import CHOICES, Case, draw  # noqa: E402
from availability.overload.clients import PYTHON, TYPESCRIPT_MODULES, Clients  # noqa: E402
from availability.overload.play import play  # noqa: E402
from availability.overload.record import Record  # noqa: E402
from availability.overload.slowdown import MODELS  # noqa: E402
from availability.overload.verdict import Verdict  # noqa: E402
from availability.targets import Figure  # noqa: E402

_MISSES_MAX = 0.05
_NUMBERS = {
    "factor": (float, "the load of a surge, as a multiple of the capacity"),
    "instances": (int, "the client objects or proxies that share the load"),
    "event_s": (float, "the duration of the event"),
    "tasks": (int, "the tasks of a retry loop"),
    "client_tasks": (int, "those of the tasks that run in the client; the others send batches directly"),
    "slowdown": (int, "in the model `cpu`, the request thread sleeps for this multiple of its CPU time"),
}


def _run_case(args: argparse.Namespace, clients: Clients, case: Case) -> Verdict:
    names = ("run",) if args.recovery_only or args.no_oracle else ("run", "oracle")
    verdict = Verdict()
    directories: list[Path] = []

    def play_once() -> dict[str, Record]:
        directories.append(Path(tempfile.mkdtemp(prefix=f"overload-{case.seed}-")))
        return play(case, names, clients, directories[-1])

    try:
        verdict.reach(case, play_once, args.recovery_only)
    except (Failed, OSError, HTTPException) as error:
        verdict.figures["unfinished"] = Figure(f"the run did not finish: {error!r}", False)
    for directory in directories:
        if verdict.missed or args.keep:
            verdict.notes.append(f"kept {directory}")
        else:
            shutil.rmtree(directory)
    return verdict


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/debug/ratequeue"))
    parser.add_argument("--seed", type=int, nargs="+", default=[1], help="the first seed, or several seeds")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds from each --seed")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="the most seeds at a time")
    parser.add_argument("--keep", action="store_true", help="keep the logs and records of seeds that pass, too")
    parser.add_argument("--no-oracle", action="store_true", help="run no oracle, and judge the targets that need none")
    parser.add_argument(
        "--recovery-only", action="store_true", help="for a busy machine: judge only recovery and the guarantees"
    )
    parser.add_argument("--list", action="store_true", help="print the cases without running them")
    pins = parser.add_argument_group("dimensions", "Each flag replaces the value that the seed draws.")
    for name, values in {**CHOICES, "model": MODELS}.items():
        if name not in _NUMBERS:
            pins.add_argument(f"--{name}", type=type(values[0]), choices=list(dict.fromkeys(values)))
    for name, (kind, text) in _NUMBERS.items():
        pins.add_argument(f"--{name.replace('_', '-')}", type=kind, help=text)
    return parser


def _arguments() -> tuple[argparse.Namespace, list[Case]]:
    parser = _parser()
    args = parser.parse_args()
    pinned = {each.name: value for each in fields(Case)[1:] if (value := getattr(args, each.name)) is not None}
    if min(args.seeds, args.jobs, *args.seed, *(pinned.get(name, 1) for name in _NUMBERS)) < 1:
        parser.error("every number must be at least 1")
    cases = [draw(first + offset, **pinned) for first in args.seed for offset in range(args.seeds)]
    if args.list:
        return args, cases
    if not PYTHON.exists():
        parser.error("the Python client is not installed: run sdk/python/install.sh")
    if any(case.client == "typescript" for case in cases) and not TYPESCRIPT_MODULES.exists():
        parser.error("the TypeScript compiler is not installed: run sdk/typescript/check.sh prepare")
    if not args.binary.is_file():
        parser.error(f"{args.binary} does not exist")
    return args, cases


def _prepare(args: argparse.Namespace, cases: list[Case], directory: Path) -> Clients:
    """Copies the binary and the clients, so that a build or an edit during the sweep changes nothing."""
    binary = Path(shutil.copy(args.binary, directory / "ratequeue"))
    return Clients(binary, directory / "clients", any(case.client == "typescript" for case in cases))


def _show(case: Case, verdict: Verdict) -> None:
    lines = [f"{'ok' if figure.is_met else 'MISSED':6}  {figure.text}" for figure in verdict.figures.values()]
    lines += [f"VIOLATION  {text}" for text in verdict.violations]
    lines += [f"{'':6}  {text}" for text in verdict.notes]
    print(case, *lines, sep="\n  ", flush=True)


def main() -> int:
    args, cases = _arguments()
    if args.list:
        print(*cases, sep="\n")
        return 0
    end_on_signals()
    # A blocking client has a connection for each open call.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    verdicts: list[tuple[Case, Verdict]] = []
    with tempfile.TemporaryDirectory(prefix="overload-clients-") as directory, ThreadPoolExecutor(args.jobs) as pool:
        run_case = partial(_run_case, args, _prepare(args, cases, Path(directory)))
        for case, verdict in zip(cases, pool.map(run_case, cases), strict=True):
            _show(case, verdict)
            verdicts.append((case, verdict))
    print()
    for case, verdict in verdicts:
        print(case.brief, ", ".join(verdict.missed) or "ok", sep="  ")
    missed = [case.seed for case, verdict in verdicts if verdict.missed]
    violations = sum(len(verdict.violations) for _, verdict in verdicts)
    print(f"met in {len(cases) - len(missed)} of {len(cases)} seeds, missed in {missed}, violations: {violations}")
    return int(violations > 0 or len(missed) > _MISSES_MAX * len(cases))


if __name__ == "__main__":
    sys.exit(main())
