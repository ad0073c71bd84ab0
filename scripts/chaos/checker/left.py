"""No answer says that more time is left than is, whether or not its lease lives to expire.

The log has the deadline of a grant, in log time. That is never faster than the clients' clock: it lags, and the lag only
grows. So a grant that was asked for after an answer tells how much it lagged at most when that answer was made.
"""
from __future__ import annotations

import math
from bisect import bisect_left
from itertools import accumulate

from .logs import Group, Merged
from .rate import may_be_recharged
from .report import Check
from .world import CLOCK_PARTS, HELD, MS, Call, Lease, World

_US = 1_000
# Twice what the clock of a node may be off by.
_DRIFT = 2 / CLOCK_PARTS


class _Lag:
    """How far the log time of a group is behind the clients' clock."""

    def __init__(self, group: Group, leases: list[Lease]) -> None:
        # A grant was stamped between its first call and its first answer, unless it was fast.
        known = sorted((lease.request.began, lease.told_held * (1 + _DRIFT) - group.granted[lease.id].time_us * _US)
                       for lease in leases if lease.request and not lease.is_fast)
        self._asked = [asked for asked, _ in known]
        self._least = list(accumulate((lag for _, lag in reversed(known)), min, initial=math.inf))[::-1]

    def at_most(self, call: Call) -> float:
        """During a call, in nanoseconds; infinite when nothing that was asked for after it was granted. O(log leases)."""
        return self._least[bisect_left(self._asked, call.until)] - call.at * _DRIFT


def check(world: World, merged: Merged) -> Check:
    result = Check("left", "answers of held leases")
    result.why_skipped = "responses after a deferral that is in a gap of the dumps"
    for group in merged.groups.values():
        leases = [lease for lease in map(world.leases.get, group.granted) if lease and lease.told_held < math.inf]
        lag = _Lag(group, leases)
        for lease in leases:
            # The time to live of a deferred lease stands still until it is charged again.
            if lease.request is None or lease.request.ttl_ms is None or lease.id in group.deferred:
                continue
            grant = group.granted[lease.id]
            deadline = grant.time_us * _US + lease.request.ttl_ms * MS
            for call in _before_extends(lease):
                if may_be_recharged(call, lease.request.ttl_ms) and group.has_gap_in(lease.id):
                    result.skipped += 1
                    continue
                # An adopted lease gets the time to live of its block.
                if grant.path == "adopted" and call.do != "acquire":
                    continue
                end = deadline + lag.at_most(call)
                result.looked += end < math.inf
                more = world.margin.made_since(call) + (call.left or 0) * MS - end
                if call.left and more > 0:
                    result.violate(f"{lease.id} was told {more / MS:.1f} ms more than it had left", call, grant)
    return result


def _before_extends(lease: Lease) -> list[Call]:
    """The answers that speak of the deadline of the grant."""
    extended = min((call.at for call in lease.calls if call.do == "extend"), default=math.inf)
    return [call for call in lease.calls if call.is_ok and call.rank == HELD and call.until <= extended]
