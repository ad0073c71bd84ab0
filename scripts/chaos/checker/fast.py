"""Checks of resources with fast grants, in place of those that exempt a fast lease.

The limits need none: held.py and rate.py judge every grant by the clients' times.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from .logs import Merged
from .report import Check, Report
from .world import BLOCK_VALID_NS, CLOCK_PARTS, MS, REMEMBERED_NS, Call, Lease, World

# Each fast lease with the response that first reported it. That response has the index of the lease's block.
Grants = list[tuple[Lease, Call]]


def extend(report: Report, world: World, merged: Merged) -> None:
    """Adds the checks to a report. A run with fast resources fails without a fast grant."""
    mark, grants = _mark(world, merged), list(_grants(world))
    if not world.limits.fast and not mark.found:
        return
    report.checks += [
        mark,
        _change(world, grants),
        _pause(world),
        _order(world, grants),
        _key(merged, grants),
        _settle(merged, grants),
    ]
    counts = Counter(lease.resource for lease, _ in grants)
    for resource in sorted(world.limits.fast):
        report.figures[f"fast grants of {resource}"] = counts[resource]
    if world.limits.fast and not grants:
        report.weak.append("the fast resources had no fast grant")


def _grants(world: World) -> Iterator[tuple[Lease, Call]]:
    for lease in world.leases.values():
        if lease.is_fast and (call := next((call for call in lease.calls if call.is_fast and call.is_ok), None)):
            yield lease, call


def _mark(world: World, merged: Merged) -> Check:
    """Only a fast resource has fast grants, so the exemptions apply to no other."""
    result = Check("fast-mark", "logged grants")
    for group in merged.groups.values():
        for decision in group.granted.values():
            lease = world.leases.get(decision.lease)
            result.looked += bool(decision.path)
            if decision.path and decision.resource not in world.limits.fast:
                result.violate(f"{decision.resource} has committed grants, but {decision.lease} is fast", decision)
            elif lease is not None and lease.is_fast and not decision.path:
                result.violate(f"{lease.id} was reported as fast, but was committed", decision)
    return result


def _change(world: World, grants: Grants) -> Check:
    """After a change is acknowledged, no block from before it grants."""
    result = Check("fast-change", "later grants")
    changes = [call for call, _ in world.changes if call.is_ok and call.effective_index is not None]
    for lease, grant in grants:
        earlier = [call for call in changes if call.subject == lease.resource and call.until < lease.asked]
        if earlier and grant.index is not None:
            result.looked += 1
            newest = max(earlier, key=lambda call: call.effective_index or 0)
            if grant.index < (newest.effective_index or 0):
                result.violate(f"{lease.id} is from a block that an acknowledged change had recalled", newest, grant)
    return result


def _pause(world: World) -> Check:
    """Nothing is granted between the acknowledgement of a pause and its end."""
    result = Check("fast-pause", "pauses")
    for resource in sorted(world.limits.fast):
        pauses = [call for call in world.calls if call.do in ("pause", "resume") and call.subject == resource]
        leases = [lease for lease in world.leases.values() if lease.resource == resource]
        for pause in (call for call in pauses if call.is_ok and call.do == "pause"):
            result.looked += 1
            # A later pause or a resume replaces this one, and may end sooner.
            end = min(_end(call) for call in pauses if call.may_have_happened and call.decided_by > pause.at)
            for lease in leases:
                if pause.until < lease.asked and lease.told_held < end:
                    result.violate(f"{lease.id} was granted during a pause", pause, *lease.calls[:2])
    return result


def _end(pause: Call) -> float:
    return float(pause.at) + (pause.span_ms or 0) * MS * (1 - 1 / CLOCK_PARTS)


def _order(world: World, grants: Grants) -> Check:
    """A fast grant overtakes no waiter that has been queued for longer than a block is valid."""
    result = Check("fast-order", "fast grants")
    waiters = [lease for lease in world.leases.values() if lease.told_waiting + BLOCK_VALID_NS < lease.waited]
    for lease, grant in grants:
        result.looked += 1
        for waiter in waiters:
            is_overtaken = waiter.told_waiting + BLOCK_VALID_NS < lease.asked and grant.until < waiter.waited
            if is_overtaken and waiter.resource == lease.resource:
                result.violate(f"{lease.id} overtook {waiter.id}", waiter.calls[0], grant)
    return result


def _key(merged: Merged, grants: Grants) -> Check:
    """A key gets no fast lease from a block that was opened after the key had a lease in the log."""
    result = Check("fast-key", "fast grants")
    keyed = {
        (decision.resource, decision.said): decision
        for group in merged.groups.values()
        for decision in (*group.granted.values(), *group.queued.values())
    }
    for lease, grant in grants:
        result.looked += 1
        first = keyed.get((lease.resource or "", grant.subject))
        if first is None or first.lease == lease.id or grant.until > lease.asked + REMEMBERED_NS:
            continue
        if first.index <= (grant.index or 0):
            result.violate(f"the key {grant.subject} got {lease.id}, although its holder knew a lease", first, grant)
    return result


def _settle(merged: Merged, grants: Grants) -> Check:
    """A fast grant is in the log, unless its block is still open or was written off."""
    result = Check("fast-settle", "settled grants")
    closed = {name: dict(_closed_blocks(merged, name)) for name in merged.groups}
    for lease, grant in grants:
        if closed.get(lease.group, {}).get((lease.resource or "", grant.index or 0)):
            result.looked += 1
            if lease.id not in merged.groups[lease.group].granted:
                result.violate(f"the block of {lease.id} was closed without it", grant)
    return result


def _closed_blocks(merged: Merged, group: str) -> Iterator[tuple[tuple[str, int], bool]]:
    """Yields each resource and entry that opened blocks, and whether their holders closed them all."""
    for _, decisions in merged.groups[group].spans:
        ended = {decision.number for decision in decisions if decision.kind == "block_ended"}
        ended -= {decision.number for decision in decisions if decision.kind == "block_written_off"}
        opened = [decision for decision in decisions if decision.kind == "block_opened"]
        unclosed = {(decision.resource, decision.index) for decision in opened if decision.number not in ended}
        for decision in opened:
            yield (decision.resource, decision.index), (decision.resource, decision.index) not in unclosed
