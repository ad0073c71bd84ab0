#!/usr/bin/env python3
"""Measures the CPU time of whole calls of the OpenAI and Anthropic SDKs, with RateQueue and without.

    sdk_calls.py --binary FILE --clients asyncio typescript --rows 'embed-*' 'pool-*'

Each setup, such as the SDK alone or a pool, has its own process. The setups of one shape take turns. A time is
the median of its rounds, and a ratio is the median of the ratios within each round. The short chat always runs,
because other targets depend on it.

The run fails unless the node bills each limited call as the provider's response says. A missed target is
reported, and does not change the exit code.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache, partial
from pathlib import Path

import sdk_rig
from client_workers import PYTHON_SDK, TYPESCRIPT_SDK
from launcher import Failed, end_on_signals
from sdk_shapes import FIXED, LONG_PROMPT, SHORT_CHATS, Chat, Shape, draw
from targets import print_table

CLIENTS = ("blocking", "asyncio", "typescript", "proxy")
# Each limits the short chat in another way than a plain `install`.
FEATURES = ("wrap", "cost", "on-release", "resource-function", "client-before-install")
DRAWN = 6
CALLS_MAX = 1000
# Node.js compiles its hot code while it runs.
WARM_UP_TURNS = {"typescript": 6}
LARGE_BYTES = 1_000_000

SHORT_CHAT_MAX, POOL_MAX, PROXY_MAX = 1.6, 1.2, 2.0
# The share of the SDK's own time that a shape may add, beyond what the short chat adds.
SHARE_MAX, USAGE_STREAM_SHARE_MAX = 0.5, 1.2


@dataclass(frozen=True)
class Row:
    name: str
    shape: Shape = SHORT_CHATS[0]
    setup: str = "install"
    reference: str = "alone"
    first_calls: int | None = None
    """If set, the row times a new process up to the end of that many calls."""

    @property
    def setups(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(("alone", self.reference, self.setup)))


Times = dict[str, list[float]]
"""The CPU seconds of one call in each round, by setup."""


def rows_of(client: str, seed: int) -> list[Row]:
    pick = random.Random(seed)
    shapes = {str(shape): shape for shape in FIXED}
    shapes |= {f"drawn-{shape}": shape for shape in [draw(pick) for _ in range(DRAWN)]}
    if client == "proxy":
        return [Row(name, shape, "proxy", "forwarding") for name, shape in shapes.items()]
    pooled = (SHORT_CHATS[0], LONG_PROMPT)
    return [
        *(Row(name, shape) for name, shape in shapes.items()),
        *(Row(feature, setup=feature) for feature in FEATURES),
        *(Row(f"pool-1-{shape}", shape, "pool-1") for shape in pooled),
        *(Row(f"pool-16-{shape}", shape, "pool-16", "pool-1") for shape in pooled),
        Row("new-process-install", first_calls=0),
        Row("new-process-first-call", first_calls=1),
    ]


def alternate(turns: dict[str, Callable[[], float]], rounds: int) -> Times:
    """Runs the turns in each round, in the opposite order of the round before."""
    times: Times = {setup: [] for setup in turns}
    for number in range(rounds):
        for setup in reversed(turns) if number % 2 else turns:
            times[setup].append(turns[setup]())
    return times


def time_calls(rig: sdk_rig.Rig, sides: list[sdk_rig.Side], client: str, args: argparse.Namespace) -> Times:
    def turn(side: sdk_rig.Side) -> float:
        return rig.time(side, calls) / calls

    turns: dict[str, Callable[[], float]] = {side.setup: partial(turn, side) for side in sides}
    # The first call loads the SDK and the request.
    calls, warmed_s = 1, 0.0
    alternate(turns, 1)
    while warmed_s < WARM_UP_TURNS.get(client, 1) * args.seconds:
        (call_s,) = alternate(turns, 1)["alone"]
        warmed_s += call_s * calls
        calls = max(1, min(round(args.seconds / call_s), CALLS_MAX))
    return alternate(turns, args.rounds)


def time_new_process(rig: sdk_rig.Rig, command: tuple[object, ...], row: Row, rounds: int) -> Times:
    def turn(setup: str) -> float:
        with rig.side(command, setup) as side:
            rig.time(side, row.first_calls or 0)
            return sdk_rig.cpu_s(side.timed_pid)

    return alternate({setup: partial(turn, setup) for setup in row.setups}, rounds)


def measure(
    rig: sdk_rig.Rig, client: str, rows: list[Row], args: argparse.Namespace
) -> Iterator[tuple[Row, int, Times]]:
    """Yields each row with the size of its larger body, and its times."""
    command: tuple[object, ...] = ("node", TYPESCRIPT_SDK / "build/bench/sdk-caller.js")
    if client != "typescript":
        mode = "asyncio" if client == "asyncio" else "blocking"
        command = (args.python or PYTHON_SDK / ".venv/bin/python", PYTHON_SDK / "bench/sdk_caller.py", mode)
    with contextlib.ExitStack() as stack:
        side_of = cache(lambda setup: stack.enter_context(rig.side(command, setup)))
        for shape in dict.fromkeys(row.shape for row in rows):
            print(f"{client}: {shape}", file=sys.stderr)
            size, group = rig.prepare(shape), [row for row in rows if row.shape == shape]
            setups = dict.fromkeys(setup for row in group if row.first_calls is None for setup in row.setups)
            times = time_calls(rig, [side_of(setup) for setup in setups], client, args)
            for row in group:
                yield row, size, times if row.first_calls is None else time_new_process(rig, command, row, args.rounds)


def ratio_max(row: Row, size: int, alone_s: float, chat_adds_s: float) -> float | None:
    """Returns the target for the ratio of a row's setup to its reference, if it has one."""
    if row.first_calls is not None:
        return None
    if row.setup == "proxy":
        return PROXY_MAX if size >= LARGE_BYTES and not row.shape.gzip else None
    if row.setup == "pool-16":
        return POOL_MAX
    if row.setup == "install" and row.shape in SHORT_CHATS:
        return SHORT_CHAT_MAX
    has_usage = isinstance(row.shape, Chat) and row.shape.reply == "usage-stream"
    return 1 + chat_adds_s / alone_s + (USAGE_STREAM_SHARE_MAX if has_usage else SHARE_MAX)


def print_results(client: str, results: list[tuple[Row, int, Times]]) -> None:
    def cells(row: Row, size: int, times: Times) -> list[str]:
        alone_s, reference_s, own_s = (statistics.median(times[each]) for each in ("alone", row.reference, row.setup))
        ratios = [own / other for own, other in zip(times[row.setup], times[row.reference], strict=True)]
        ratio, most = statistics.median(ratios), ratio_max(row, size, alone_s, chat_adds_s)
        return [
            row.name,
            f"{1000 * alone_s:.2f}",
            f"{1000 * own_s:.2f}",
            "SDK alone" if row.reference == "alone" else f"{row.reference}, {1000 * reference_s:.2f} ms",
            f"{ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
            *(["", ""] if most is None else [f"<= {most:.2f}", "met" if ratio <= most else "MISSED"]),
        ]

    chat, _, times = results[0]
    chat_adds_s = statistics.median(a - b for a, b in zip(times[chat.setup], times[chat.reference], strict=True))
    own = "The proxy, ms" if client == "proxy" else "Limited, ms"
    header = [client, "SDK alone, ms", own, "Relative to", "Ratio", "Goal", "Result"]
    print_table(header, [cells(*result) for result in results])


def build(args: argparse.Namespace) -> None:
    commands: list[list[str | Path]] = []
    if not args.python and set(args.clients) != {"typescript"}:
        commands.append([PYTHON_SDK / "install.sh"])
    if "typescript" in args.clients:
        commands += [[TYPESCRIPT_SDK / "check.sh", "build"], ["node", TYPESCRIPT_SDK / "build.mjs"]]
    for command in commands:
        subprocess.run(command, check=True, stdout=sys.stderr)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="a release build")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--rows", nargs="+", metavar="PATTERN", default=["*"], help="names of rows, with * and ?")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="by default a new one")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.05, help="the SDK's own CPU time in one turn")
    parser.add_argument("--python", type=Path, help="an interpreter with the client and the SDKs, instead of .venv")
    args = parser.parse_args()
    if args.rounds < 1 or not 0.001 <= args.seconds <= 2:
        parser.error("--rounds must be at least 1, and --seconds between 0.001 and 2")
    for program in filter(None, (args.binary, args.python)):
        if not os.access(program, os.X_OK):
            parser.error(f"{program} is not executable")
    names = dict.fromkeys(row.name for client in args.clients for row in rows_of(client, args.seed))
    for pattern in args.rows:
        if not any(fnmatchcase(name, pattern) for name in names):
            parser.error(f"no row matches {pattern}. The rows are:\n  " + "\n  ".join(names))
    return args


def main() -> None:
    args = arguments()
    end_on_signals()
    build(args)
    print(f"CPU time of one SDK call, with --seed {args.seed}\n", flush=True)
    with sdk_rig.start(args.binary.resolve()) as rig:
        for client in args.clients:
            chat, *others = rows_of(client, args.seed)
            rows = [chat, *(row for row in others if any(fnmatchcase(row.name, each) for each in args.rows))]
            print_results(client, list(measure(rig, client, rows, args)))


if __name__ == "__main__":
    try:
        main()
    except (Failed, TimeoutError) as error:
        sys.exit(str(error))
