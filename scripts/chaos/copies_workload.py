"""Tenants in three regions whose global budgets have regional copies. checker/copies/ checks their history."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import copies_journal
from budget_workload import HISTORY, running_client
from copies_tenants import CAPS, GLOBAL, PRICES, SLOTS, resources

if TYPE_CHECKING:
    from stage import Stage

# A run of this length sees a period end, copies being evicted, and their tenants returning.
_LONG_S = 80.0
_END_S = 90.0
# The time in which the last bills must reach the global group.
_REPORTED_S = 2.1
_S = 10**9


def duration_s(seed: int, requested_s: float) -> float:
    """Makes the runs of even seeds long ones."""
    return requested_s if seed % 2 else max(requested_s, _LONG_S)


def _definitions(regions: list[str]) -> Iterator[tuple[str, dict[str, Any]]]:
    spend = {"kind": "rate", "algorithm": "fixed_window", "cost": "spend"}
    for template, caps in CAPS.items():
        limits = {period: spend | {"period": period, "quota": cap} for period, cap in caps.items()}
        budget = {"match": f"tenant:{template}-*", "placement": GLOBAL, "regional_copies": True, "limits": limits}
        yield f"templates/{template}", budget
    model = {"budgets": ["tenant:{lane}"], "prices": PRICES, "feedback": {"max_pause_ms": 0}}
    for name in resources(regions):
        placement, _, kind = name.partition(".")
        slots = {"kind": "concurrency", "quota": SLOTS[kind]}
        yield f"resources/{name}", model | {"placement": placement, "limits": {"slots": slots}}


@contextlib.contextmanager
def running(stage: Stage, seed: int) -> Iterator[None]:
    """Runs the tenants' client. Enter it after the other clients have started, and leave it on a healed cluster."""
    for path, spec in _definitions(list(stage.regions)):
        status, body = stage.ask("PUT", f"/v1/{path}", spec)
        if status >= 300:
            raise RuntimeError(f"{path} was rejected: {body}")
    with running_client(stage, "copies_client.py", seed, _END_S):
        # Lets the tenants spend before the first fault, and varies its distance from the end of the minute.
        stage.hold(2, 7)
        yield


def _period_starts(first_ns: int) -> dict[str, list[int]]:
    """Returns the monotonic times at which periods began, from a minute before the first request until now."""
    offset = time.time_ns() - time.monotonic_ns()
    minutes = range((first_ns + offset) // (60 * _S) * 60, int(time.time()) + 60, 60)
    months = [each for each in minutes if datetime.fromtimestamp(each, UTC).strftime("%d %H:%M") == "01 00:00"]
    return {"minute": [each * _S - offset for each in minutes], "month": [each * _S - offset for each in months]}


def notes(stage: Stage) -> dict[str, Any]:
    """Reads every tenant's global usage after the last lease has ended, and returns the settings for the checker."""
    names = resources(list(stage.regions))

    def are_idle() -> bool:
        return not any(stage.ask("GET", f"/v1/resources/{name}/stats")[1]["held"] for name in names)

    stage.until("the tenants have no leases", are_idle, _END_S)
    time.sleep(_REPORTED_S + stage.margin_ms / 1000)
    records = map(json.loads, (stage.folder / HISTORY).read_text().splitlines())
    acquires = [record for record in records if record.get("do") == "acquire"]
    for tenant in sorted({acquire["sent"]["lane"] for acquire in acquires}):
        copies_journal.read_usage(stage, tenant, is_final=True)
    reports = stage.ask("GET", "/v1/cluster/reports")[1]["items"]
    stage.require(not any(each["overdue"] for each in reports), f"a report is overdue in a healed cluster: {reports}")
    return {
        "history": HISTORY,
        "journal": copies_journal.FILE,
        "prices": dict.fromkeys(names, PRICES),
        "caps": CAPS,
        "period_starts": _period_starts(acquires[0]["at"]),
    }
