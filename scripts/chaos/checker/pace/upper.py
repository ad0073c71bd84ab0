"""Checks that an adaptive resource admits no more than its quota, its pace and its debits allow."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from ..logs import Decision
from ..rate import _grant, _window
from ..report import Check
from ..world import World
from .replay import OPEN_QUOTA, SEGMENTS, Replay, is_metered, least_used


def rate(world: World) -> Check:
    """By the clients' times, a metered bucket admits at most its quota in any window."""
    result = Check("pace-rate", "grants", why_skipped="grants whose call was longer than the window")
    for resource, limit, rule, bound in world.limits.of_kind("rate"):
        if resource not in world.limits.adaptive or not is_metered(rule) or rule.algorithm != "token_bucket":
            continue
        grants = []
        for lease in world.leases.values():
            if lease.resource == resource and lease.granted < math.inf:
                grant = _grant(lease, limit, rule)
                # The window takes back all unused units, although the bucket refunds only undrained ones.
                kept = min((least_used(call.used, rule.cost, grant.units) for call in lease.releases), default=None)
                grants.append(grant if kept is None else replace(grant, back=max(grant.back, grant.units - kept)))
        result.looked += len(grants)
        grants = sorted((grant for grant in grants if grant.units), key=lambda grant: grant.until)
        _window(result, f"{resource} {limit}", rule, bound, grants)
    return result


@dataclass
class _Charge:
    at_us: int
    units: int
    is_accepted: bool


def meters(replays: list[Replay]) -> Check:
    """At every grant, the last window holds at most the quota, and at most the pace without rejected requests."""
    result = Check("pace-max", "grants")
    for replay in replays:
        for limit in replay.metered:
            _meter(result, replay, limit)
    return result


def _meter(result: Check, replay: Replay, limit: str) -> None:
    rule = replay.rules[limit]
    charges: dict[str, _Charge] = {}
    reported, accepts_from_us = math.inf, 0.0
    for decision, _ in replay.steps():
        lease, kind = decision.lease, decision.kind
        if kind in ("granted", "recharged") and decision.path != "adopted":
            since_us = decision.time_us - rule.window_ms * 1_000
            charges = {other: charge for other, charge in charges.items() if charge.at_us > since_us}
            # A fast grant was made before this entry. It counts against later grants.
            if not decision.path and replay.cost(lease, limit):
                _judge(result, replay, limit, list(charges.values()), decision)
            charges[lease] = _Charge(decision.time_us, replay.cost(lease, limit), decision.time_us >= accepts_from_us)
        elif kind == "paced" and decision.limit == limit:
            before, reported = reported, decision.amount if decision.said == "provider_limit" else math.inf
            if reported < before:
                # The limiter may scale the last window down to a lower limit.
                charges = {other: replace(charge, is_accepted=False) for other, charge in charges.items()}
                accepts_from_us = decision.time_us + rule.window_ms * 1_000 / SEGMENTS
        elif kind == "limits_changed":
            reported = math.inf
        elif lease not in charges:
            continue
        elif kind == "deferred" or (kind == "ended" and decision.said == "lapsed"):
            del charges[lease]
        elif kind == "ended" and decision.said == "released" and (release := replay.release(lease)):
            charges[lease].units = least_used(release.used, rule.cost, charges[lease].units)
        elif kind == "reported":
            charges[lease].is_accepted = False


def _judge(result: Check, replay: Replay, limit: str, charges: list[_Charge], grant: Decision) -> None:
    cost, pace = replay.cost(grant.lease, limit), replay.paces[limit]
    admitted = sum(charge.units for charge in charges) + cost
    accepted = sum(charge.units for charge in charges if charge.is_accepted)
    result.looked += 1
    result.saw_in_use(replay.resource, (accepted + replay.needed(cost, pace.most)) / pace.most)
    # A limit without a number may follow the provider's bucket, which refills during the window.
    may_refill = pace.quota_max >= OPEN_QUOTA and (pace.event is None or pace.event.said == "provider_limit")
    if admitted > pace.quota_max:
        result.violate(f"{replay.name} {limit}: {admitted} units in one window, at a quota of {pace.quota_max}", grant)
    elif accepted + min(cost, pace.most) > pace.most * (2 if may_refill else 1):
        text = f"{cost} units were granted after {accepted} in one window, at a pace of at most {pace.most}"
        result.violate(f"{replay.name} {limit}: {text}", pace.event, grant)


def headers(replays: list[Replay]) -> Check:
    """The entry that applies a provider's `limit` lowers the pace to it."""
    result = Check("pace-limit", "reported limits")
    for replay in replays:
        pending: dict[str, tuple[int, Decision]] = {}
        for decision, is_last in replay.steps():
            release = (
                replay.release(decision.lease) if (decision.kind, decision.said) == ("ended", "released") else None
            )
            for limit, observation in (release.observed or {} if release else {}).items():
                if "limit" in observation and limit in replay.paces:
                    result.looked += 1
                    pending[limit] = observation["limit"], decision
            pending = {limit: each for limit, each in pending.items() if replay.paces[limit].least > each[0]}
            if is_last:
                for limit, (reported, end) in pending.items():
                    result.violate(f"{replay.name} {limit}: the pace stayed above the reported limit {reported}", end)
                pending = {}
    return result


def debits(replays: list[Replay]) -> Check:
    """Until the provider's reset, a long window grants at most the `remaining` that debited it."""
    result = Check("pace-debit", "debits")
    for replay in replays:
        # A resume ends a debit, and need not show in the log.
        if any(call.do == "resume" and call.subject == replay.resource for call in replay.world.calls):
            continue
        for limit, rule in replay.rules.items():
            if rule.algorithm == "sliding_window" and limit not in replay.metered:
                _debits(result, replay, limit)
    return result


def _debits(result: Check, replay: Replay, limit: str) -> None:
    # A later observation can renew a debit with an earlier reset, so only the shortest one is certain.
    shortest_us = min([replay.rules[limit].window_ms, *replay.reported(limit, "reset_ms")]) * 1_000
    debit, left = None, 0
    for decision, _ in replay.steps():
        if decision.kind == "observed" and limit in (decision.debited or {}):
            release = replay.release(decision.lease)
            observation = (release.observed or {}).get(limit) if release else None
            debit, left = (decision, observation["remaining"]) if observation else (None, 0)
            result.looked += bool(debit)
        elif decision.kind == "limits_changed" or not debit or decision.time_us >= debit.time_us + shortest_us:
            debit = None
        elif decision.kind in ("ended", "deferred", "refunded"):
            left += (decision.amount or {}).get(limit, 0)
        elif decision.kind in ("granted", "recharged") and not decision.path:
            left -= replay.cost(decision.lease, limit)
            if left < 0:
                result.violate(f"{replay.name} {limit}: a grant exceeds what the provider has left", debit, decision)
