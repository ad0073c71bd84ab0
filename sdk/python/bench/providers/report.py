"""Formats the results: a Markdown table of all rows, and a time series of each."""

from __future__ import annotations

from collections import Counter
from typing import Any

from .figures import between, counted, misses, over_quota, waits
from .model import Target
from .runner import SAMPLE_S, Case

COLUMNS = ("Jobs", "Median job", "Share", "Rejected", "Failed jobs", "p50 wait", "p99 wait", "Longest wait")
MAX_ERRORS = 5
MAX_MEAN_LAG_S = 0.02
MAX_LAG_S = 3


def cells(case: Case, target: Target) -> list[str]:
    figures, times = counted(case, target), [f"{each:.1f} s" for each in waits(case)]
    percentages = [f"{100 * each:.1f} %" for each in (figures.share, figures.rejected_fraction)]
    return [str(figures.jobs), f"{figures.median_s:.1f} s", *percentages, str(figures.failed), *times]


def table(pairs: list[tuple[Case, Case]]) -> str:
    lines = [
        ["Row", *(title for column in COLUMNS for title in (f"{column} without", "With")), "Target"],
        ["---", *["--:"] * (2 * len(COLUMNS)), "---"],
    ]
    for baseline, case in pairs:
        sides = (cells(each, case.row.target) for each in (baseline, case))
        verdict = ", ".join(misses(baseline, case)) or "met"
        lines.append([case.name, *(cell for pair in zip(*sides) for cell in pair), verdict])
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def notes(baseline: Case, case: Case) -> str:
    """Returns the figures of a row's target that have no column, as list items."""
    target, text = case.row.target, ""
    if target.recovery:
        without, jobs = (counted(each, target.recovery).jobs for each in (baseline, case))
        text += f"- {case.name}: after {target.recovery.from_s} s, {without} jobs without and {jobs} with.\n"
    if case.control:
        jobs, percent = counted(case.control, target).jobs, 100 * over_quota(case)
        text += f"- {case.name}: the quota rejected {percent:.1f} %. Without strays, {jobs} jobs finished.\n"
    return text


def lag(lags_s: list[float]) -> str:
    mean, longest = sum(lags_s) / len(lags_s), max(lags_s)
    text = f"Event loop lag of the workers: mean {1000 * mean:.0f} ms, longest {longest:.1f} s."
    if mean > MAX_MEAN_LAG_S or longest > MAX_LAG_S:
        text += " The machine was short of CPU time, which distorts the results: run fewer rows."
    return text


def state(stats: dict[str, Any]) -> str:
    parts = [f"waiting {stats['queue_depth']}", f"held {stats['held']}"]
    if stats.get("paused"):
        parts.append(f"paused {stats['paused'].get('remaining_ms')} ms")
    for name, limit in stats["limits"].items():
        pace = f" pace {limit['pace']} ({limit.get('pace_cause')})" if "pace" in limit else ""
        if limit["used"]:
            parts.append(f"{name} used {limit['used']}{pace}")
    return ", ".join(parts)


def series(baseline: Case, case: Case) -> str:
    lines = [
        f"{case.row}",
        "",
        f"{'':5} {'without':^24} | {'with':^24} |",
        "until" + "  jobs  share  rej. failed |" * 2,
    ]
    for start in range(0, case.row.seconds, SAMPLE_S):
        line = f"{start + SAMPLE_S:5}"
        for figures in (between(each, start, start + SAMPLE_S) for each in (baseline, case)):
            line += f"{figures.jobs:6} {figures.share:6.0%} {figures.rejected:5} {figures.failed:6} |"
        samples = [state(stats) for at, stats in case.stats if start <= at < start + SAMPLE_S]
        lines.append(" ".join([line, *samples[-1:]]))
    errors = Counter(error for _, error in case.log.failed).most_common(MAX_ERRORS)
    return "\n".join([*lines, *(f"{count} times: {error}" for error, count in errors), ""])
