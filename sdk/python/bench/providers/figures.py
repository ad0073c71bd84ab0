"""Computes the figures of a case, and judges them against the row's target."""

from __future__ import annotations

from dataclasses import dataclass

from .model import Target
from .runner import Case

MAX_PEAK = 0.9
"""A workload counts as below the quota if its busiest minute is below this share, and it gets no 429."""


@dataclass
class Figures:
    jobs: int
    failed: int
    requests: int
    rejected: int
    share: float
    """The part of the tightest quota that was used."""
    median_s: float
    """The median duration of a job."""

    @property
    def rejected_fraction(self) -> float:
        return self.rejected / max(1, self.requests)


def share(case: Case, start_s: float, end_s: float) -> float:
    charges = [charge for charge in case.charges if start_s <= charge["at"] < end_s]
    provider = case.row.provider
    return max(
        sum(each[name] for each in charges) / provider.available(name, start_s, end_s) for name in provider.quotas
    )


def between(case: Case, start_s: float, end_s: float) -> Figures:
    durations = sorted(duration for at, duration in case.log.done if start_s <= at < end_s)
    statuses = [status for at, status in case.log.responses if start_s <= at < end_s]
    return Figures(
        jobs=len(durations),
        failed=sum(start_s <= at < end_s for at, _ in case.log.failed),
        requests=len(statuses),
        rejected=statuses.count(429),
        share=share(case, start_s, end_s),
        median_s=durations[len(durations) // 2] if durations else 0,
    )


def counted(case: Case, target: Target, seconds: int) -> Figures:
    """Returns the figures that a target is about. A run that is too short for its warm-up counts from the start."""
    figures = between(case, target.from_s if target.from_s < seconds else 0, seconds)
    figures.failed = between(case, 0, seconds).failed
    return figures


def misses(baseline: Case, case: Case, seconds: int) -> list[str]:
    target = case.row.target
    without, figures = counted(baseline, target, seconds), counted(case, target, seconds)
    checks = {
        f"jobs below {target.min_jobs:.0%}": figures.jobs < target.min_jobs * without.jobs,
        f"share below {target.min_share:.0%}": figures.share < target.min_share,
        f"429s above {target.max_rejected:.0%}": figures.rejected_fraction > target.max_rejected,
        "failed jobs": figures.failed > 0 and not target.may_fail,
        "invalid: no job finished without RateQueue": not baseline.log.done,
        "invalid: the workload is not below the quota": target.min_jobs > 0 and not is_below_quota(baseline, seconds),
    }
    return [text for text, missed in checks.items() if missed]


def is_below_quota(baseline: Case, seconds: int) -> bool:
    figures = between(baseline, 0, seconds)
    peak = max(share(baseline, start, start + 60) for start in range(seconds))
    return peak < MAX_PEAK and not figures.rejected and not figures.failed
