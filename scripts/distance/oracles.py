"""Judges the results of a case by what its workers saw. It shares no code with the server."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from cases import HOLD_S, REGIONS, Case

Json = dict[str, Any]

# The simulated clocks of the nodes run up to this much faster than the workers'.
_DRIFT = 1.0002
_SLACK_S = 0.005


@dataclass
class Verdict:
    """A violation is always a failure. A missed target is tolerated in a small share of the seeds."""

    violations: list[str] = field(default_factory=list)
    # By target: the measured figure, and whether it meets the target.
    targets: dict[str, tuple[str, bool]] = field(default_factory=dict)


def judge(case: Case, result: Json) -> Verdict:
    saturated = result["saturated"]
    verdict = Verdict()
    for name in ("far", "near"):
        verdict.violations += [f"{name}: {text}" for text in excesses(case, saturated, name)]
    verdict.targets["idle"] = _idle(case, result["idle"])
    verdict.targets["slots" if case.algorithm == "slots" else "quota"] = _throughput(case, saturated)
    if cut := result.get("cut"):
        is_met = cut["outage_s"] <= 20 and cut["leader_changes"] <= 2
        verdict.targets["cut"] = f"{cut['outage_s']:.1f} s, {cut['leader_changes']} changes", is_met
    return verdict


def path_ms(case: Case, region: int, leader: int) -> int:
    """Returns the round trips that an acquire from `region` needs, with the global leader in `leader`."""
    if case.path != "global":
        return case.round_trip_ms(region, case.home)
    commit_ms = min(case.round_trip_ms(leader, other) for other in REGIONS if other != leader)
    return case.round_trip_ms(region, leader) + commit_ms


def _idle(case: Case, idle: Json) -> tuple[str, bool]:
    """The slowest acquire takes at most 1.2 times its round trips, plus 20 ms."""
    if idle["errors"]:
        return f"errors: {', '.join(sorted(set(idle['errors'])))}", False
    pairs = [
        ((grant["received"] - grant["sent"]) * 1000, max(path_ms(case, grant["region"], at) for at in idle["leaders"]))
        for grant in idle["grants"]
    ]
    took_ms, needs_ms = max(pairs, key=lambda pair: pair[0] - 1.2 * pair[1])
    return f"{took_ms:.0f} ms for {needs_ms}", took_ms <= 1.2 * needs_ms + 20


def _throughput(case: Case, saturated: Json) -> tuple[str, bool]:
    """A rate limit grants 90 % of what its twin does. Slots are also idle while a release and a grant travel."""
    far, near = (len(saturated[name]["grants"]) for name in ("far", "near"))
    if errors := saturated["far"]["errors"] + saturated["near"]["errors"]:
        return f"{len(errors)} errors: {', '.join(sorted(set(errors)))}", False
    expected: float = near
    if case.algorithm == "slots":
        # A release arrives and is committed, and then the waiter's node learns of the grant and confirms it.
        round_trips = {"regional": 0, "relayed": 1, "global": 4}[case.path]
        expected *= HOLD_S / (HOLD_S + round_trips * case.longest_ms / 1000)
    return f"{far} of {expected:.0f}", far >= 0.9 * expected > 0


def margin_s(case: Case, name: str) -> float:
    """Returns the age beyond which a grant is charged again: see "Late delivery" in docs/guarantees.md."""
    margin_ms = max(250, case.window_ms // 20)
    if name == "far" and case.path == "global":
        margin_ms = max(margin_ms, 250 + 4 * case.longest_ms)
    if name == "far" and case.path == "relayed":
        margin_ms += 250 + case.longest_ms
    return margin_ms / 1000


def excesses(case: Case, saturated: Json, name: str) -> Iterator[str]:
    """Yields each way in which a member of the workload `name` has exceeded its limit."""
    grants = sorted(saturated[name]["grants"], key=lambda grant: (grant["resource"], grant["received"]))
    for resource, group in itertools.groupby(grants, key=lambda grant: grant["resource"]):
        own = list(group)
        times = [grant["received"] for grant in own]
        if case.algorithm == "slots":
            ends = sorted(grant["ended"] for grant in own)
            held = max(count - bisect.bisect_right(ends, at) for count, at in enumerate(times, 1))
            if held > case.size:
                yield f"{resource} had {held} holders"
            continue

        # No grant is older than the workload, or than its margin at delivery.
        for first, since in enumerate(times):
            since = max(saturated["began"], since - margin_s(case, name) - _SLACK_S)
            wall = since - saturated["began"] + saturated["began_wall"]
            spans = ((count, (until - since) * _DRIFT) for count, until in enumerate(times[first:], 1))
            if excess := next(((n, span_s) for n, span_s in spans if n > _allowed(case, wall, span_s)), None):
                yield f"{resource} granted {excess[0]} in {excess[1]:.3f} s"
                break


def _allowed(case: Case, wall: float, span_s: float) -> float:
    """Returns the most grants that the limit allows in a span that begins at the Unix time `wall`."""
    limit, window_s = case.limit(), case.window_ms / 1000
    quota: int = limit["quota"]
    if case.algorithm == "token_bucket":
        return case.size + quota * span_s / window_s
    return quota * (1 + (span_s + (wall % window_s if case.algorithm == "fixed_window" else 0)) // window_s)
