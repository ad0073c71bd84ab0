"""Measures workloads against rate-limited providers, each with and without RateQueue.

    RATEQUEUE_BIN=target/release/ratequeue sdk/python/bench/providers/run.sh [ROW ...]

Starts a node, the mock provider, nginx and the LiteLLM proxy on loopback, and contacts nothing else. The rows run side
by side in real time. Prints a Markdown table, and exits with 1 if a row misses its target.
"""

from __future__ import annotations

import argparse
import signal
import sys
from fnmatch import fnmatchcase
from pathlib import Path

from .figures import misses
from .model import ROOT, RUN_S
from .report import lag, series, table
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
    parser.add_argument("--seconds", type=int, default=RUN_S, help=f"the targets assume the default, {RUN_S}")
    parser.add_argument("--seed", type=int, default=1, help="seed of the mock's outputs and random 429s")
    parser.add_argument(
        "--output",
        type=Path,
        default=ROOT / "target/bench-providers",
        metavar="DIRECTORY",
        help="for the table, each row's time series and the logs. Default: target/bench-providers",
    )
    arguments = parser.parse_args()
    seconds, directory, patterns = arguments.seconds, arguments.output.resolve(), arguments.rows or ["*"]
    if not 1 <= seconds <= MAX_SECONDS:
        parser.error(f"--seconds must be from 1 to {MAX_SECONDS}")
    for pattern in patterns:
        if not any(fnmatchcase(row.name, pattern) for row in ROWS):
            parser.error(f"no row matches {pattern!r}; --help lists them")
    rows = [row for row in ROWS if any(fnmatchcase(row.name, pattern) for pattern in patterns)]

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # Unwinding stops the child processes.
    directory.mkdir(parents=True, exist_ok=True)
    print(f"Running {len(rows)} rows for {seconds} s. Time series and logs go to {directory}.", file=sys.stderr)
    pairs, lags_s = run(rows, seconds, arguments.seed, directory)
    for baseline, case in pairs:
        (directory / f"{case.name}.txt").write_text(series(baseline, case, seconds))
    results = f"{table(pairs, seconds)}\n{lag(lags_s)}\n"
    (directory / "results.md").write_text(results)
    print(results, end="")
    return int(any(misses(baseline, case, seconds) for baseline, case in pairs))


if __name__ == "__main__":
    sys.exit(main())
