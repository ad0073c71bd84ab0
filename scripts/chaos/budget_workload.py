"""Tenants with budgets, prices, daily usage and `fail_fast`, beside the usual workload of a scenario.

No window ends during a run, so the usage of a limit is a plain sum. New tenants keep arriving, so
that some are close to their caps at every fault.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

if TYPE_CHECKING:
    from stage import Stage

HISTORY = "tenants.jsonl"
PRICES = {
    "model-large": {"input": 2_500_000, "output": 10_000_000, "cache_read": 1_250_000},
    "model-small": {"input": 1_100_000, "output": 4_400_000, "cache_read": 275_000},
}
# The quotas of the templates: a budget on spend, a shadow budget on requests, and a resource with `fail_fast`.
CAPS = {"tenant": 2_400, "trial": 4, "quota": 300}
_WINDOW_MS = 31 * 86_400_000
_END_S = 75.0


def _limits(template: str, cost: str) -> dict[str, Any]:
    window = {"kind": "rate", "algorithm": "sliding_window", "window_ms": _WINDOW_MS}
    # This one never binds. It gives verify-log a calendar limit to recount.
    monthly = {"kind": "rate", "algorithm": "fixed_window", "period": "month", "quota": 10**9, "cost": cost}
    return {"cap": window | {"quota": CAPS[template], "cost": cost}, "monthly": monthly}


def _definitions() -> Iterator[tuple[str, dict[str, Any]]]:
    yield "templates/tenant", {"match": "tenant:*", "limits": _limits("tenant", "spend")}
    yield "templates/trial", {"match": "trial:*", "limits": _limits("trial", "one")}
    early = {"match": "quota:*", "limits": _limits("quota", "load"), "queue": {"fail_fast": True}, "usage_days": 2}
    yield "templates/quota", early
    model = {
        "limits": {"slots": {"kind": "concurrency", "quota": 2}},
        "budgets": ["tenant:{lane}"],
        "shadow_budgets": ["trial:{lane}"],
        "feedback": {"max_pause_ms": 0},
        "usage_days": 2,
    }
    for name, prices in PRICES.items():
        yield f"resources/{name}", model | {"prices": prices}


def running(stage: Stage, seed: int) -> contextlib.AbstractContextManager[None]:
    """Runs the tenants' client. Enter it after the other clients have started, and leave it on a healed cluster."""
    for path, spec in _definitions():
        status, body = stage.ask("PUT", f"/v1/{path}", spec | {"placement": stage.group})
        stage.require(status < 300, f"{path} was rejected: {body}")
    return running_client(stage, "budget_client.py", seed, _END_S)


@contextlib.contextmanager
def running_client(stage: Stage, script: str, seed: int, end_s: float) -> Iterator[None]:
    """Runs a client of tenants, which must exit cleanly within `end_s` after the block."""
    command = [sys.executable, "-S", str(Path(__file__).with_name(script)), str(stage.folder), str(seed)]
    with (stage.folder / "clients.log").open("ab") as log, subprocess.Popen(command, stderr=log) as client:
        try:
            yield
            client.terminate()
            stage.require(client.wait(end_s) == 0, "the tenants' client failed: see clients.log")
        finally:
            client.kill()


def _items(stage: Stage, path: str) -> Iterator[dict[str, Any]]:
    page = stage.ask("GET", path)[1]
    yield from page["items"]
    while page.get("next_cursor"):
        page = stage.ask("GET", f"{path}&cursor={quote(page['next_cursor'], safe='')}")[1]
        yield from page["items"]


def _final_limits(stage: Stage, name: str) -> Any:
    """Waits until the abandoned leases of a resource have expired. An evicted instance has no limits."""

    def idle() -> Any:
        stats = stage.ask("GET", f"/v1/resources/{name}/stats")[1]
        return None if stats.get("held") or stats.get("queue_depth") else stats

    return stage.until(f"{name} has no leases", idle, _END_S).get("limits", {})


def notes(stage: Stage) -> dict[str, Any]:
    """Returns the settings, and the usage that the cluster reports at the end."""
    instances = [
        each["name"] for name in ("tenant", "quota") for each in _items(stage, f"/v1/resources?template={name}")
    ]
    limits = {name: _final_limits(stage, name) for name in (*PRICES, *instances)}
    return {
        "history": HISTORY,
        "prices": PRICES,
        "caps": CAPS,
        "used": {name: own["cap"]["used"] for name, own in limits.items() if "cap" in own},
        "rows": list(_items(stage, "/v1/usage?from=2000-01-01&to=2999-12-31&limit=20")),
    }
