"""Formats the results: a Markdown table of all rows, and a time series of each."""

from __future__ import annotations

from collections import Counter
from typing import Any

from .figures import Figures, between, counted, misses
from .runner import SAMPLE_S, Case

COLUMNS = ("Jobs", "Median job", "Share", "429s", "Failed jobs")
MAX_ERRORS = 5
MAX_MEAN_LAG_S = 0.02
MAX_LAG_S = 3


def cells(figures: Figures) -> list[str]:
    percentages = [f"{100 * each:.1f} %" for each in (figures.share, figures.rejected_fraction)]
    return [str(figures.jobs), f"{figures.median_s:.1f} s", *percentages, str(figures.failed)]


def table(pairs: list[tuple[Case, Case]], seconds: int) -> str:
    lines = [
        ["Row", *(title for column in COLUMNS for title in (f"{column} without", "With")), "Target"],
        ["---", *["--:"] * (2 * len(COLUMNS)), "---"],
    ]
    for baseline, case in pairs:
        sides = (cells(counted(each, case.row.target, seconds)) for each in (baseline, case))
        verdict = ", ".join(misses(baseline, case, seconds)) or "met"
        lines.append([case.name, *(cell for pair in zip(*sides) for cell in pair), verdict])
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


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


def series(baseline: Case, case: Case, seconds: int) -> str:
    lines = [
        f"{case.row}",
        "",
        f"{'':5} {'without':^24} | {'with':^24} |",
        "until" + "  jobs  share  429s failed |" * 2,
    ]
    for start in range(0, seconds, SAMPLE_S):
        line = f"{start + SAMPLE_S:5}"
        for figures in (between(each, start, start + SAMPLE_S) for each in (baseline, case)):
            line += f"{figures.jobs:6} {figures.share:6.0%} {figures.rejected:5} {figures.failed:6} |"
        samples = [state(stats) for at, stats in case.stats if start <= at < start + SAMPLE_S]
        lines.append(" ".join([line, *samples[-1:]]))
    errors = Counter(error for _, error in case.log.failed).most_common(MAX_ERRORS)
    return "\n".join([*lines, *(f"{count} times: {error}" for error, count in errors), ""])
