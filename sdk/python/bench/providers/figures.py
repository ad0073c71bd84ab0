"""Computes the figures of a case, and judges them against the row's target."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

from .model import Target
from .runner import Case

MAX_PEAK = 0.9
"""A workload is below the quota if its busiest minute, with retries, is below this share, and only strays reject it."""
HEADROOM = 0.05
"""The share of a quota that the presets keep free."""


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


class Waits(NamedTuple):
    p50_s: float
    p99_s: float
    longest_s: float


def waits(case: Case) -> Waits:
    """A wait lasts from the start of a job until the provider accepts it, the job fails, or the run ends."""
    lengths = sorted(
        max(0, min(end, case.accepted.get(job, math.inf) - case.log.epoch) - start)
        for job, (start, end) in case.log.spans.items()
    )
    return Waits(*(lengths[math.ceil(rank * len(lengths)) - 1] if lengths else 0 for rank in (0.5, 0.99, 1)))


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
        rejected=statuses.count(429) + statuses.count(529),
        share=share(case, start_s, end_s),
        median_s=durations[len(durations) // 2] if durations else 0,
    )


def counted(case: Case, target: Target) -> Figures:
    """Returns the figures that a target is about. A run that is too short for its warm-up counts from the start."""
    seconds = case.row.seconds
    figures = between(case, target.from_s if target.from_s < seconds else 0, seconds)
    figures.failed = between(case, 0, seconds).failed
    return figures


def over_quota(case: Case) -> float:
    """Returns the rejections that are not strays, as a fraction of all requests."""
    figures = between(case, 0, case.row.seconds)
    return max(0, figures.rejected - case.strays) / max(1, figures.requests)


def misses(baseline: Case, case: Case) -> list[str]:
    target = case.row.target
    found = shortfalls(baseline, case, target)
    if target.recovery:
        found += [f"{text} after {target.recovery.from_s} s" for text in shortfalls(baseline, case, target.recovery)]
    invalid = {
        "no job finished without RateQueue": not baseline.log.done,
        "the workload is not below the quota": target.min_jobs > 0 and not is_below_quota(baseline),
        "the workload uses the headroom": target.max_added_p99_s < math.inf and not leaves_headroom(baseline),
    }
    return found + [f"invalid: {text}" for text, applies in invalid.items() if applies]


def shortfalls(baseline: Case, case: Case, target: Target) -> list[str]:
    without, figures = counted(baseline, target), counted(case, target)
    jobs, control_jobs = figures.jobs, counted(case.control, target).jobs if case.control else 0
    added_p99_s, excess = waits(case).p99_s - waits(baseline).p99_s, over_quota(case)
    checks = {
        f"jobs below {target.min_jobs:.0%} of {without.jobs}": jobs < target.min_jobs * without.jobs,
        f"jobs below {target.min_control_jobs:.0%} of {control_jobs}": jobs < target.min_control_jobs * control_jobs,
        f"share below {target.min_share:.0%}": figures.share < target.min_share,
        f"rejections above {target.max_rejected:.0%}": figures.rejected_fraction > target.max_rejected,
        f"rejections by the quota above {target.max_over_quota:.0%}": excess > target.max_over_quota,
        f"p99 wait over {target.max_added_p99_s:g} s longer": added_p99_s > target.max_added_p99_s,
        f"wait above {target.max_wait_s:g} s": waits(case).longest_s > target.max_wait_s,
        "failed jobs": figures.failed > 0 and not target.may_fail,
    }
    return [text for text, missed in checks.items() if missed]


def is_below_quota(baseline: Case) -> bool:
    minutes = [between(baseline, start, start + 60) for start in range(baseline.row.seconds)]
    peak = max(each.share * (1 + each.rejected / max(1, each.requests - each.rejected)) for each in minutes)
    return peak < MAX_PEAK and not over_quota(baseline) and (baseline.strays > 0 or not baseline.log.failed)


def leaves_headroom(baseline: Case) -> bool:
    """Returns True if the provider's token buckets never fell into the headroom."""
    for name, quota in baseline.row.provider.quotas.items():
        used, at = 0.0, 0.0
        for charge in sorted(baseline.charges, key=lambda charge: charge["at"]):
            used, at = max(0, used - (charge["at"] - at) * quota / 60) + charge[name], charge["at"]
            if used > (1 - HEADROOM) * quota:
                return False
    return not over_quota(baseline)
