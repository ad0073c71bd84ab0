"""What clients were told is in the logs."""
from __future__ import annotations

import math

from .logs import Group, Merged
from .report import Check
from .world import Call, Lease, World


def checks(world: World, merged: Merged) -> list[Check]:
    return [_told(world, merged), _refused(world, merged)]


def _refused(world: World, merged: Merged) -> Check:
    """Whoever was refused, and did not ask again, has no lease."""
    result = Check("refused", "keys that were refused")
    made = {(decision.resource, decision.said): decision for group in merged.groups.values()
            for decision in (*group.queued.values(), *group.granted.values())}
    for (resource, key), request in world.requests.items():
        if not any(call.may_have_lease for call in request.calls):
            result.looked += 1
            decision = made.get((resource, key))
            if decision is not None:
                result.violate(f"the key {key} was refused, and has a lease", request.calls[-1], decision)
    return result


def _told(world: World, merged: Merged) -> Check:
    result = Check("told", "leases found in a log")
    for lease in world.leases.values():
        group = merged.groups.get(lease.group)
        if group is None or lease.resource in world.limits.deleted:
            result.skipped += 1
            continue
        looked = [look for look in (_granted(result, group, lease), _released(result, group, lease),
                                    _queued(result, world, group, lease)) if look]
        result.looked += bool(looked)
        result.skipped += not looked
    result.why_skipped = "leases of entries that no dump covers"
    return result


def _granted(result: Check, group: Group, lease: Lease) -> bool:
    """A grant is at the index that was told with it, with its token and its key."""
    if lease.told_held == math.inf:
        return False
    teller = next(call for call in lease.calls if call.until == lease.told_held)
    decision = group.granted.get(lease.id)
    if decision is None:
        index = _index_of_grant(lease)
        # fast.py checks a fast grant that is not in the log.
        if index is None or lease.is_fast or not group.covers(index, index):
            return False
        result.violate(f"{lease.id} was told held, and the log of {group.name} has no grant of it", teller)
        return True

    key = lease.request.key if lease.request else None
    if lease.token is not None and decision.number != lease.token:
        result.violate(f"{lease.id} was told the token {lease.token}, and the log has {decision.number}", teller,
                       decision)
    elif decision.said is not None and key is not None and decision.said != key:
        result.violate(f"{lease.id} was told to the key {key}, and the log has {decision.said}", teller, decision)
    elif lease.resource is not None and decision.resource != lease.resource:
        result.violate(f"{lease.id} was told to be of {lease.resource}, and the log has another", teller, decision)
    return True


def _index_of_grant(lease: Lease) -> int | None:
    """The index of an acquire or a look that says `held` is that of the grant; that of an extend is its own."""
    told = (call.index for call in lease.calls
            if call.is_ok and call.state == "held" and call.do in ("acquire", "look"))
    return next((index for index in told if index is not None), None)


def _released(result: Check, group: Group, lease: Lease) -> bool:
    released = [call for call in lease.calls if call.do == "release" and call.is_ok and call.state == "released"]
    if not released:
        return False
    decision = group.ended.get(lease.id)
    if decision is None:
        return _release_is_missing(result, group, lease, released[0])
    if decision.said != "released":
        result.violate(f"{lease.id} was told released, and the log has it {decision.said}", released[0], decision)
    elif released[0].refunded is not None and (released[0].refunded or None) != decision.amount:
        result.violate(f"{lease.id} was given something else back than was told", released[0], decision)
    return True


def _release_is_missing(result: Check, group: Group, lease: Lease, released: Call) -> bool:
    """The end of a lease lies between its grant and the answer of any release."""
    granted = group.granted.get(lease.id)
    first = granted.index if granted else _index_of_grant(lease)
    if first is None or released.index is None or not group.covers(first, released.index):
        return False
    result.violate(f"{lease.id} was told released, and the log of {group.name} has no end of it", released,
                   *([granted] if granted else []))
    return True


def _queued(result: Check, world: World, group: Group, lease: Lease) -> bool:
    """A key that was told a place has it in the log."""
    if lease.told_waiting == math.inf or lease.request is None:
        return False
    decision = group.queued.get(lease.id)
    if decision is not None:
        if decision.said is not None and lease.request.key is not None and decision.said != lease.request.key:
            teller = next(call for call in lease.calls if call.until == lease.told_waiting)
            result.violate(f"{lease.id} was told to the key {lease.request.key}, and the log has {decision.said}",
                           teller, decision)
        return True

    # The index of a repetition is its own, and nodes repeat calls too: the place may be in any entry since the first call began.
    able = [call for call in lease.request.calls if call.may_have_happened]
    first = min(able, key=lambda call: call.at, default=None)
    if first is None or not first.is_ok or first.state != "waiting" or first.index is None:
        return False
    if len(lease.request.leases) > 1 or not group.covers(first.index, first.index):
        return False
    if not group.covers(min(_index_before(world, group, first) + 1, first.index), first.index):
        return False
    result.violate(f"{lease.id} was told to wait, and the log of {group.name} has no place of it", first)
    return True


def _index_before(world: World, group: Group, call: Call) -> int:
    """The highest index of a group that had been told when a call began. O(calls)."""
    return max((each.index for lease in world.leases.values() if lease.group == group.name for each in lease.calls
                if each.index is not None and each.until < call.at), default=0)
