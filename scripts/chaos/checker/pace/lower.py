"""Checks that an adaptive resource admits what its pace allows."""

from __future__ import annotations

import math
from bisect import insort
from collections import deque

from ..logs import Decision
from ..report import Check
from ..world import cost_of
from .replay import SEGMENTS, Replay

# The decisions that neither use capacity nor delay a grant.
_NEUTRAL = ("queued", "ended")
_ROUNDING_US = 2_000


def causes(replays: list[Replay]) -> Check:
    """A pace falls only to a `limit` that a client reported, or in the entry of a rejection."""
    result = Check("pace-cause", "changes of a pace")
    for replay in replays:
        rejected_in = 0
        before: dict[str, int] = {}
        for decision, _ in replay.steps():
            if decision.kind == "reported":
                rejected_in = decision.index
            elif decision.kind == "paced" and decision.limit in before:
                result.looked += 1
                limit, pace = decision.limit, decision.amount
                if decision.said == "provider_limit" and pace not in replay.reported(limit, "limit"):
                    result.violate(f"{replay.name} {limit}: no client reported the limit {pace}", decision)
                elif decision.said == "throttled" and pace < before[limit] and rejected_in != decision.index:
                    result.violate(f"{replay.name} {limit}: the pace fell to {pace} without a rejection", decision)
            before = {limit: each.least for limit, each in replay.paces.items()}
    return result


def idle(replays: list[Replay]) -> Check:
    """After each entry, a resource with waiters is paused, has blocks, or has a limit that explains the wait."""
    result = Check("pace-idle", "queues after an entry")
    for replay in replays:
        if replay.is_from_start and all(rule.kind == "rate" for rule in replay.rules.values()):
            _idle(result, replay)
    return result


def _idle(result: Check, replay: Replay) -> None:
    limits = [_Limit(replay, limit) for limit in replay.rules]
    waiting: set[str] = set()
    blocks: set[int] = set()
    paused_until_us, last, reported = 0.0, replay.decisions[0], None
    for decision, is_last in replay.steps():
        kind, now_us = decision.kind, decision.time_us
        if kind == "queued":
            waiting.add(decision.lease)
        elif kind in ("granted", "ended"):
            waiting.discard(decision.lease)
        elif kind == "block_opened":
            blocks.add(decision.number)
        elif kind == "block_ended":
            blocks.discard(decision.number)
        elif kind == "paused":
            paused_until_us = math.inf if decision.amount is None else now_us + decision.amount * 1_000
        elif kind == "resumed":
            paused_until_us = 0.0
        if kind not in _NEUTRAL or decision.debited:
            last = decision
        for limit in limits:
            limit.apply(decision)

        if is_last and waiting and not blocks and now_us >= paused_until_us and reported is not last:
            result.looked += 1
            quiet_us = now_us - max(last.time_us, paused_until_us)
            if not any(limit.may_block(now_us, quiet_us) for limit in limits):
                reported = last
                result.violate(f"{replay.name}: {len(waiting)} requests wait for capacity that is free", last, decision)


class _Limit:
    """Upper bounds of what one limit counts. They ignore refunds and rejections."""

    def __init__(self, replay: Replay, name: str) -> None:
        self._replay, self._name, rule = replay, name, replay.rules[name]
        self._window_us = rule.window_ms * 1_000
        requests = (request for request in replay.world.requests.values() if request.resource == replay.resource)
        self._cost_max: int = max((cost_of(request.load, rule.cost) for request in requests), default=1)
        # The time and the units of each charge and debt that may still count.
        self._charges: deque[tuple[int, float]] = deque()
        # The most that a bucket can have been overdrawn by since the last committed grant.
        self._debt = 0.0
        self._reset_us: float = max(replay.reported(name, "reset_ms", math.inf), default=0) * 1_000
        self._debited_until_us = 0.0
        self._late_renewals = 0
        # For each release that returned 410: its earliest time, and the latest end of a debit that it renewed.
        self._expired_renewals: list[tuple[int, float]] = []
        self._deferred: set[str] = set()

    def apply(self, decision: Decision) -> None:
        kind, now_us = decision.kind, decision.time_us
        units: float = (decision.debited or {}).get(self._name, 0)
        if kind in ("granted", "recharged"):
            units = self._replay.cost(decision.lease, self._name)
            self._debt = self._debt if decision.path else 0
        elif kind == "deferred":
            self._deferred.add(decision.lease)
        elif kind == "debited" and decision.lease in self._deferred:
            # The window takes back the whole charge, and the event shows only the bucket's part.
            units += self._replay.cost(decision.lease, self._name)
        elif kind in ("settled_late", "block_written_off"):
            units = math.inf
        elif kind == "limits_changed" and decision.number > 1:
            self._debt = math.inf

        if kind == "observed" and units:
            self._debt += units
            self._debited_until_us = now_us + self._reset_us
        elif units:
            self._debt += units
            self._charges.append((now_us, units))

        # An observation can renew a debit without an event. For an expired lease, only the response gives its time.
        is_expiry = (kind, decision.said) == ("ended", "expired")
        release = self._replay.release(decision.lease) if kind == "ended" else None
        if is_expiry and (bounds := self._replay.late_observation_us(decision.lease, self._name)):
            earliest_us, latest_us = bounds
            insort(self._expired_renewals, (max(now_us, earliest_us), latest_us + self._reset_us))
        elif release and self._name in (release.observed or {}):
            if is_expiry:
                self._late_renewals += 1
            elif now_us < self._debit_ends_us():
                self._debited_until_us = now_us + self._reset_us

    def _debit_ends_us(self) -> float:
        renewals_us = self._late_renewals * self._reset_us if self._late_renewals else 0
        ends_us = self._debited_until_us
        for released_us, renewed_until_us in self._expired_renewals:
            if released_us < ends_us + renewals_us + _ROUNDING_US:
                ends_us = max(ends_us, renewed_until_us)
        return ends_us + renewals_us + _ROUNDING_US

    def may_block(self, now_us: int, quiet_us: float) -> bool:
        """Returns true if the limit can lack space for a waiter, `quiet_us` after the last use of the resource."""
        while self._charges and self._charges[0][0] + self._window_us * (1 + 1 / SEGMENTS) + _ROUNDING_US < now_us:
            self._charges.popleft()
        pace = self._replay.paces[self._name].least
        used = sum(units for _, units in self._charges)
        if used and used + self._replay.needed(self._cost_max, pace) > pace:
            return True
        if self._name not in self._replay.metered:
            return now_us < self._debit_ends_us()
        # Grants may be evenly spaced, and a debt never takes longer than a window to drain.
        rate = pace - self._replay.headroom(pace)
        windows = min(self._debt / rate, 1) + min(self._cost_max / rate, 1)
        return quiet_us < windows * self._window_us + _ROUNDING_US
