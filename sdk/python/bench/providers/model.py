"""The description of a row: a workload, the provider that limits it, RateQueue's numbers, and a target."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

ROOT = Path(__file__).resolve().parents[4]
RUN_S = 480
WARM_UP_S = 120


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
        settings = {"limits": self.quotas, "mean_output": 300, "seed": seed, **self.mock}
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
    """The time from which jobs, 429s and the share count. A failed job always counts."""
    min_jobs: float = 0
    """As a fraction of the jobs without RateQueue."""
    min_share: float = 0
    max_rejected: float = 1
    """As a fraction of the requests."""
    may_fail: bool = True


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
