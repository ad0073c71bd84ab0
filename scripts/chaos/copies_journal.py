"""The journal of the scenario `copies`: everything that the checker needs besides the tenants' history.

Each line is a JSON object with `kind`, and with the monotonic times `at` and `until` in nanoseconds.

    outage   `regions` may have been out of touch with the global group. `is_partition` if each kept its leader
    change   `template` or `tenant` got `caps` (null removes an override), or `tenant` got `is_paused`
    usage    the global budget of `tenant` had `used`, by limit. `is_final` after the last request
    copies   `region` had `count` copies
"""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from stage import Stage

FILE = "copies.jsonl"
_READ_S = 30.0


def note(stage: Stage, kind: str, at: int, **fields: Any) -> None:
    """Records something that began at `at` and has just ended."""
    with (stage.folder / FILE).open("a") as file:
        file.write(json.dumps({"kind": kind, "at": at, "until": time.monotonic_ns(), **fields}) + "\n")


@contextlib.contextmanager
def noting(stage: Stage, kind: str, **fields: Any) -> Iterator[dict[str, Any]]:
    """Records the span of a block, with the fields that the block adds."""
    at = time.monotonic_ns()
    yield fields
    note(stage, kind, at, **fields)


def read_usage(stage: Stage, tenant: str, is_final: bool) -> None:
    """Reads the global budget. A stale response is only the copy of one region."""

    def current() -> Any:
        usage = stage.ask("GET", f"/v1/resources/tenant:{tenant}/usage")[1]
        return None if usage.get("stale") else usage

    with noting(stage, "usage", tenant=tenant, is_final=is_final) as fields:
        limits = stage.until("the global group answers a read", current, _READ_S)["limits"]
        fields["used"] = {name: limit["used"] for name, limit in limits.items()}


def count_copies(stage: Stage, region: str) -> None:
    """Reads the gauge, which only the leader has."""
    leader, at = stage.node(stage.leader(region)), time.monotonic_ns()
    with contextlib.suppress(OSError):
        metrics = stage.nodes.get(leader, "/metrics")[1]
        if found := re.search(rf'^ratequeue_budget_copies{{group="{region}"}} (\d+)', metrics, re.MULTILINE):
            note(stage, "copies", at, region=region, count=int(found[1]))
