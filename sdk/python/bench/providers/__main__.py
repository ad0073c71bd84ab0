"""Measures workloads against rate-limited providers, each with and without RateQueue.

    RATEQUEUE_BIN=target/release/ratequeue sdk/python/bench/providers/run.sh [ROW ...]

Starts a node, the mock provider, nginx and the LiteLLM proxy on loopback, and contacts nothing else. The rows run side
by side in real time. Prints a Markdown table, and exits with 1 if a row misses its target.
"""

from __future__ import annotations

import argparse
import signal
import sys
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path

from .figures import misses
from .model import ROOT
from .report import lag, notes, series, table
from .rows import ROWS
from .runner import run

MAX_SECONDS = 3600


def main() -> int:
    names = ", ".join(row.name for row in ROWS)
    parser = argparse.ArgumentParser(
        "run.sh", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "rows", nargs="*", metavar="ROW", help=f"a name, or a pattern such as 'nginx*'. Default: {names}"
    )
    parser.add_argument("--seconds", type=int, help="the duration of every row. The targets assume each row's own")
    parser.add_argument("--seed", type=int, default=1, help="seed of the mock's outputs and random rejections")
    parser.add_argument(
        "--output",
        type=Path,
        default=ROOT / "target/bench-providers",
        metavar="DIRECTORY",
        help="for the table, each row's time series and the logs. Default: target/bench-providers",
    )
    arguments = parser.parse_args()
    seconds, directory, patterns = arguments.seconds, arguments.output.resolve(), arguments.rows or ["*"]
    if seconds is not None and not 1 <= seconds <= MAX_SECONDS:
        parser.error(f"--seconds must be from 1 to {MAX_SECONDS}")
    for pattern in patterns:
        if not any(fnmatchcase(row.name, pattern) for row in ROWS):
            parser.error(f"no row matches {pattern!r}; --help lists them")
    chosen = [row for row in ROWS if any(fnmatchcase(row.name, pattern) for pattern in patterns)]
    needed = {name for row in chosen for name in (row.name, row.target.control)}
    rows = [replace(row, seconds=seconds or row.seconds) for row in ROWS if row.name in needed]
    longest_s = max(row.seconds for row in rows)

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # Unwinding stops the child processes.
    directory.mkdir(parents=True, exist_ok=True)
    print(f"Running {len(rows)} rows for {longest_s} s. Time series and logs go to {directory}.", file=sys.stderr)
    pairs, lags_s = run(rows, arguments.seed, directory)
    for baseline, case in pairs:
        (directory / f"{case.name}.txt").write_text(series(baseline, case))
    results = "\n".join([table(pairs), "".join(notes(*pair) for pair in pairs), lag(lags_s), ""])
    (directory / "results.md").write_text(results)
    print(results, end="")
    return int(any(misses(baseline, case) for baseline, case in pairs))


if __name__ == "__main__":
    sys.exit(main())
