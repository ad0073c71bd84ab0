"""The description of a row: a workload, the provider that limits it, RateQueue's numbers, and a target."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

ROOT = Path(__file__).resolve().parents[4]
RUN_S = 480
WARM_UP_S = 120
JOB_ID = r"\d{3} \d{7}"
"""The start of each prompt: the numbers of the worker and of its job."""


@dataclass(frozen=True)
class Workload:
    """Each worker starts `burst` jobs at once, waits for all of them, rests, and repeats."""

    sdk: str
    """A key of jobs.SDKS."""
    workers: int = 20
    burst: int = 1
    rest_s: float = 0
    prompt: tuple[int, int] = (200, 1000)
    """The least and most tokens of a job's own text, at four bytes each."""
    cached: int = 0
    """Tokens of a system prompt that all jobs share, marked with cache_control."""
    max_tokens: int | None = 500
    stream: bool = False

    # Only the Python client supports the following fields, and Row.background.
    start_s: float = 0
    rounds: int | None = None
    """The number of bursts of each worker. Default: until the end of the run."""
    is_irregular: bool = False
    """If True, rests are exponentially distributed with a mean of `rest_s`."""
    options: dict[str, Any] = field(default_factory=dict)
    """The arguments of ratequeue.options, such as a lane."""


@dataclass(frozen=True)
class Provider:
    quotas: dict[str, int]
    """The real quotas per minute, by the mock's names."""
    limiter: Literal["mock", "nginx", "litellm"] = "mock"
    """The program that enforces them. The mock behind nginx or LiteLLM has no limits."""
    mock: dict[str, Any] = field(default_factory=dict)
    """Further settings of the mock."""
    nginx_burst: int = 0

    def mock_settings(self, seed: int) -> dict[str, Any]:
        settings = {"limits": self.quotas, "mean_output": 300, "seed": seed, "job_pattern": JOB_ID, **self.mock}
        if self.limiter != "mock":
            settings.update(limits={"requests": 10**9}, counts="usage", headers=False)
        return settings

    def available(self, name: str, start_s: float, end_s: float) -> float:
        """Returns the units that a limit offers between two times."""
        quota, units = self.quotas[name], 0.0
        for change in self.mock.get("changes", []):
            at = min(max(change["at"], start_s), end_s)
            units, start_s, quota = units + quota * (at - start_s), at, change["limits"].get(name, quota)
        return float((units + quota * (end_s - start_s)) / 60 * (1 - self.mock.get("other", 0)))


@dataclass(frozen=True)
class Target:
    from_s: int = WARM_UP_S
    """The time from which jobs, rejections and the share count. Failed jobs and waits always count."""
    min_jobs: float = 0
    """As a fraction of the jobs without RateQueue."""
    min_share: float = 0
    max_rejected: float = 1
    """As a fraction of the requests."""
    may_fail: bool = True
    recovery: Target | None = None
    """A second target, for the time after a fault."""
    control: str | None = None
    """The name of the same row without strays, which are the mock's random rejections."""
    min_control_jobs: float = 0
    """As a fraction of the jobs of that row with RateQueue."""
    max_over_quota: float = 1
    """The rejections of the whole run that are not strays, as a fraction of the requests."""
    max_added_p99_s: float = math.inf
    """The p99 wait, less that without RateQueue."""
    max_wait_s: float = math.inf

    @property
    def bounds_waits(self) -> bool:
        return min(self.max_added_p99_s, self.max_wait_s) < math.inf


@dataclass(frozen=True)
class Row:
    name: str
    provider: Provider
    workload: Workload
    preset: str
    """A function of ratequeue.presets, or "github" for the resource of that recipe."""
    numbers: dict[str, int]
    target: Target
    client: Literal["python", "typescript", "proxy"] = "python"
    has_budget: bool = False
    """If True, the resource has prices, and a spending cap that the run does not reach."""
    background: Workload | None = None
    """Other work on the same resource and account. It counts in all figures except the waits."""
    seconds: int = RUN_S
