"""The time after each fault of the scenario `copies`, which decides how long the fault excuses stale copies.

An outage lasts until every node has caught up with the global group. The test for that uses no copy and no report,
so a slow report cannot extend its own deadline. A calm period follows, in which the bound of 2 s applies.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from copies_journal import count_copies, note, read_usage
from copies_tenants import GLOBAL, streams
from global_probe import require_service

if TYPE_CHECKING:
    from stage import Stage

_WITHIN_S = 20.0
_CALM_S = (3.0, 4.5)
_PARTITIONS = ("isolate_region", "cut_regions", "cut_link")
_CHANGES = ("tenant_caps", "tenant_pause")
# The simulation's restart of all nodes is costly, so it follows only one fault, by which time copies exist.
_RESTART_AFTER_FAULT = 3


def await_connection(stage: Stage, nodes: list[int], fault: str) -> None:
    """Waits until the nodes reach the global leader, and their replicas have applied what was committed by then."""

    def applied() -> list[int]:
        with contextlib.suppress(OSError):
            views = [stage.nodes.get(stage.node(node), "/v1/cluster")[1]["groups"] for node in nodes]
            if all(group["leader"] for view in views for group in view.values()):
                return [view[GLOBAL]["applied_index"] for view in views]
        return []

    require_service(stage, nodes, _WITHIN_S, fault)
    target = max(stage.until("every group has a leader", applied, _WITHIN_S))
    stage.until("the global replicas have caught up", lambda: min(applied(), default=0) >= target, _WITHIN_S)


class Recovery:
    """Records the outage of each fault, waits, and samples the global usage and the number of copies."""

    def __init__(self, stage: Stage, restart_all: Callable[[Stage], None] | None) -> None:
        self._restart_all = restart_all
        self._regions = list(stage.regions)
        self._terms, self._terms_at = stage.terms(), time.monotonic_ns()

    def __call__(self, stage: Stage) -> None:
        faults = (stage.folder / "faults.jsonl").read_text().splitlines()
        fault = json.loads(faults[-1])
        if fault["fault"] not in _CHANGES:
            regions = fault["detail"].get("isolated", self._regions)
            self._end_outage(stage, fault["at"], regions, fault["fault"] in _PARTITIONS)
        if self._restart_all and len(faults) == _RESTART_AFTER_FAULT:
            began = time.monotonic_ns()
            self._restart_all(stage)
            self._end_outage(stage, began, self._regions, is_partition=False)

        stage.hold(*_CALM_S)
        for stream in streams(self._regions):
            if stream.offset_s is None:
                read_usage(stage, stream.tenant(), is_final=False)
        for region in self._regions:
            count_copies(stage, region)
        # An election without a fault, as on an overloaded machine, is an outage too.
        if stage.terms() != self._terms:
            self._end_outage(stage, self._terms_at, self._regions, is_partition=False)
        self._terms_at = time.monotonic_ns()

    def _end_outage(self, stage: Stage, began: int, regions: list[str], is_partition: bool) -> None:
        await_connection(stage, stage.ids, "the fault ended")
        before, self._terms, self._terms_at = self._terms, stage.terms(), time.monotonic_ns()
        if any(before[region] != self._terms[region] for region in self._regions):
            regions, is_partition = self._regions, False
        note(stage, "outage", began, regions=regions, is_partition=is_partition)
