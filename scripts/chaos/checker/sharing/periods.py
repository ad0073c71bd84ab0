"""Calendar windows: the counter resets once at the start of each minute of the wall clock.

The nodes and the clients must share a wall clock that no fault changes.
"""

from __future__ import annotations

from collections import deque

from ..limits import Rule
from ..report import Check
from ..world import S
from .replay import Replay, Usage

_MINUTE_NS = 60 * S
# The time after the start of a minute by which the reset must have happened, even across a failover.
_RESET_WITHIN_NS = 10 * S
# The tolerance for the drift between the wall clock and the monotonic clock.
_DRIFT_NS = S // 10


def checks(replay: Replay, wall_offset_ns: int) -> list[Check]:
    """Checks the limits with the period `minute`, each of which must be the only limit of its resource."""
    quotas, resets = Check("period-max", "charges"), Check("period-reset", "resets")
    times = [call.at for call in replay.world.calls]
    first = min(times) + -(min(times) + wall_offset_ns) % _MINUTE_NS
    starts = [start - _DRIFT_NS for start in range(first, max(times) + _MINUTE_NS, _MINUTE_NS)]
    for resource, spec in replay.specs.items():
        for limit, rule in replay.rules(resource).items():
            if spec["limits"][limit].get("period") == "minute":
                _check_quota(quotas, replay, resource, limit, rule, starts)
                _check_resets(resets, replay, resource, rule, starts)
    return [quotas, resets]


def _check_quota(result: Check, replay: Replay, resource: str, limit: str, rule: Rule, starts: list[int]) -> None:
    """Assumes each reset as late as possible, which permits the most grants."""
    for _, decisions in replay.spans(resource):
        usage, resets = Usage(limit, rule), deque(map(replay.last_before, starts))
        for charge in filter(usage.apply, decisions):
            result.looked += 1
            if usage.at(charge.time_us) > rule.quota and resets and resets[0] < charge.index:
                resets.popleft()
                usage.keep_only(charge.lease)
            used = usage.at(charge.time_us)
            result.saw_in_use(resource, used / rule.quota)
            if used > rule.quota:
                result.violate(f"{resource} uses {used} of {limit} in one minute; its quota is {rule.quota}", charge)


def _check_resets(result: Check, replay: Replay, resource: str, rule: Rule, starts: list[int]) -> None:
    """A minute in which a request is rejected well after its start must have granted its whole quota."""
    requests = [request for request in replay.world.requests.values() if request.resource == resource]
    rejected = [call for request in requests for call in request.calls if call.code == "limit-exceeded"]
    charges = [each for _, span in replay.spans(resource) for each in span if each.kind in ("granted", "recharged")]
    for start in starts:
        late = [call for call in rejected if start + _RESET_WITHIN_NS < call.at and call.until < start + _MINUTE_NS]
        if not late:
            continue
        after = replay.last_before(start)
        before = min(replay.first_after(max(call.until for call in late)), replay.group.covered[-1][1] + 1)
        if replay.group.covers(after + 1, int(before) - 1):
            result.looked += 1
            if (granted := sum(after < charge.index < before for charge in charges)) < rule.quota:
                result.violate(f"{resource} rejects a request after only {granted} grants in this minute", late[-1])
