"""A naive model of definitions and their usage. It recomputes every name after every change."""

from collections import Counter
from copy import deepcopy
from dataclasses import dataclass, field
from typing import NamedTuple

import edits
from layers import ABSENT, COMPLETE, Tree, at, covers, effective, is_valid, lane_settings, over, stack

RESOURCES, TEMPLATES = "resources", "templates"
DAY_MS = 86_400_000


class Key(NamedTuple):
    kind: str
    name: str

    @property
    def url(self) -> str:
        return f"/v1/{self.kind}/{self.name}"


@dataclass(frozen=True)
class Change:
    method: str
    key: Key
    body: Tree = field(default_factory=dict)
    replace: bool = False
    discard_usage: bool = False


@dataclass
class Stored:
    own: Tree = field(default_factory=dict)
    plan: str | None = None
    match: str | None = None


class Rejected(Exception):
    """The server must reject the request, with one of these codes and one of these names in its detail."""

    def __init__(self, *codes: str, names: tuple[str, ...] = ()) -> None:
        super().__init__(*codes, *names)
        self.codes, self.names = codes, names


@dataclass
class Model:
    stored: dict[Key, Stored] = field(default_factory=dict)
    # The ledger: for each resource, the usage of each rate limit that has any.
    used: dict[str, dict[str, int]] = field(default_factory=dict)
    # For each resource, the lanes and limits whose ceiling has usage.
    used_ceilings: dict[str, set[tuple[str, str]]] = field(default_factory=dict)
    paused: set[str] = field(default_factory=set)

    def enclosing(self, key: Key) -> list[Key]:
        """Returns the templates above a definition, from the shortest prefix to the longest."""
        name = key.name if key.kind == RESOURCES else self.stored[key].match or ""
        matches = {other: stored.match for other, stored in self.stored.items() if stored.match and other != key}
        return sorted((other for other in matches if covers(matches[other], name)), key=lambda k: len(matches[k]))

    def below(self, key: Key) -> Tree:
        plan = self.stored.get(key, Stored()).plan
        prefixed = stack([self.stored[template].own for template in self.enclosing(key)])
        return dict(over(prefixed, self.merged(Key(TEMPLATES, plan)))) if plan else prefixed

    def merged(self, key: Key) -> Tree:
        return dict(over(self.below(key), self.stored.get(key, Stored()).own))

    def definition(self, key: Key) -> Tree | None:
        """Returns the effective definition, also for an instance that nothing has created yet."""
        is_defined = key in self.stored or (key.kind == RESOURCES and self.enclosing(key))
        return effective(self.merged(key)) if is_defined else None

    def limits(self, name: str) -> Tree:
        return dict((self.definition(Key(RESOURCES, name)) or {}).get("limits", {}))

    def has_ceiling(self, name: str, lane: str, limit: str | None) -> bool:
        return limit in lane_settings(self.merged(Key(RESOURCES, name)).get("lanes") or {}, lane)["max"]

    def counters(self, name: str) -> Counter[tuple[object, ...]]:
        """Returns a resource's usage without the names of its limits."""
        return Counter((counts(self.limits(name)[limit]), used) for limit, used in self.used.get(name, {}).items())

    def is_idle_instance(self, key: Key) -> bool:
        """True if the server may have evicted the name, or never created it."""
        has_state = key in self.stored or self.used.get(key.name) or key.name in self.paused
        return key.kind == RESOURCES and not has_state and bool(self.enclosing(key))

    def after(self, change: Change) -> "Model":
        """Returns the model after a change, or raises `Rejected`."""
        if change.method != "PUT" and not self.definition(change.key):
            raise Rejected(f"{change.key.kind[:-1]}-not-found")
        new = deepcopy(self)
        if change.method == "DELETE":
            new.delete(change.key)
        else:
            new.write(change)
            new.check_joining(self, change)
        new.validate(change.key)
        losers = tuple(name for name in sorted({*self.used, *self.paused}) if new.carry_usage(self, name, change))
        if losers and not change.discard_usage:
            raise Rejected("usage-would-be-lost", names=losers)
        return new

    def write(self, change: Change) -> None:
        key, body = change.key, change.body
        stored = self.stored.setdefault(key, Stored(match=body.get("match")))
        if "plan" in body:
            stored.plan = body["plan"] or None
            if stored.plan and Key(TEMPLATES, stored.plan) not in self.stored:
                raise Rejected("invalid-resource")
        below, has_parent = self.below(key), stored.plan or self.enclosing(key)
        if change.method == "PUT" and "limits" not in body and not has_parent:
            raise Rejected("invalid-resource")
        for path in (tuple(path.split(".")[:2]) for path in body.get("follow", [])):
            is_unknown = path[0] in edits.MAPS and path[1:] and at(stored.own, path) is at(below, path) is ABSENT
            if is_unknown or not has_parent:
                raise Rejected("invalid-resource")
        if change.method == "PUT":
            stored.own = edits.put(stored.own, body, change.replace)
        else:
            stored.own = edits.patch(stored.own, below, body)

    def check_joining(self, old: "Model", change: Change) -> None:
        """A new plan must give the name its limits, and leave it a cap on spend."""
        key, stored = change.key, self.stored[change.key]
        if not (plan := change.body.get("plan")):
            return
        is_new, limits = plan != old.stored.get(key, Stored()).plan, self.limits(key.name).values()
        if change.method == "PUT" and "limits" in change.body:
            wanted = (self.definition(Key(TEMPLATES, plan)) or {})["limits"].values()
            is_hidden = any(cap["cost"] == "spend" and counts(cap) not in map(counts, limits) for cap in wanted)
        else:
            has_limits = bool(self.merged(Key(TEMPLATES, plan)).get("limits"))
            is_hidden = is_new and COMPLETE in stored.own.get("limits", {}) and has_limits
        caps = [name for name, limit in old.limits(key.name).items() if limit["cost"] == "spend"]
        is_capped = not is_new or any(limit.get("cost") == "spend" for limit in limits)
        if is_hidden or (not is_capped and any(at(change.body, ("limits", name)) is not None for name in caps)):
            raise Rejected("invalid-resource")

    def delete(self, key: Key) -> None:
        old = deepcopy(self)
        deleted = self.stored.pop(key, Stored())
        if key.kind == RESOURCES:
            return
        for other, stored in self.stored.items():
            if other.kind == TEMPLATES and old.enclosing(other)[-1:] == [key]:
                stored.own = over(deleted.own, stored.own)
        for other, stored in self.stored.items():
            if other.kind == RESOURCES and key in (*old.enclosing(other)[-1:], Key(TEMPLATES, stored.plan or "")):
                stored.plan = None if stored.plan == key.name else stored.plan
                stored.own = edits.keeping(stored.own, self.below(other), effective(old.merged(other)))

    def validate(self, changed: Key) -> None:
        invalid = [key for key in self.stored if not is_valid(effective(self.merged(key)))]
        if changed in invalid:
            raise Rejected("invalid-resource")
        if invalid:
            raise Rejected("template-conflict", names=tuple(key.name for key in invalid))

    def carry_usage(self, old: "Model", name: str, change: Change) -> bool:
        """Moves one resource's usage to its new limits. Returns true if that needs `discard_usage`."""
        key, before, after = Key(RESOURCES, name), old.limits(name), self.limits(name)
        used, ceilings = self.used.pop(name, {}), self.used_ceilings.pop(name, set())
        is_deleted = change.method == "DELETE" and change.key == key
        if not after or (is_deleted and key not in old.stored):
            self.paused.discard(name)
            is_instance = key not in old.stored
            return is_instance and (name in old.paused or any(is_protected(before[limit]) for limit in used))
        heirs = {limit: successor(limit, before, after) for limit in before}
        is_lost = False
        for limit, amount in used.items():
            # A limit that keeps its name and cost reads its counter under the new period.
            is_reread = at(after, (limit, "cost")) == before[limit]["cost"] and limit not in heirs.values()
            if heir := heirs[limit] or (limit if is_reread else None):
                self.used.setdefault(name, {})[heir] = amount
                kept = {(lane, heir) for lane, of in ceilings if of == limit and self.has_ceiling(name, lane, heir)}
                self.used_ceilings.setdefault(name, set()).update(kept)
            is_named = change.method == "PATCH" and at(change.body, ("limits", limit)) is None
            is_lost |= not heirs[limit] and is_protected(before[limit]) and not is_named
            if heirs[limit] and is_protected(before[limit]):
                # Any usage of the limit may be that of a prefix.
                lanes = {lane for model in (old, self) for lane in (model.definition(key) or {})["lanes"]}
                is_lost |= any(
                    old.has_ceiling(name, lane, limit) and not self.has_ceiling(name, lane, heir)
                    for lane in lanes
                    if (lane.endswith("*") or (lane, limit) in ceilings) and not removes_ceiling(change, lane, limit)
                )
        return is_lost


def removes_ceiling(change: Change, lane: str, limit: str) -> bool:
    """True if a patch has a null on the path to a lane's ceiling, or to that of a prefix above it."""
    keys = [key for key in change.body.get("lanes") or () if covers(key, lane)]
    paths = [("lanes",), *(("lanes", key, "max", limit)[:depth] for key in keys for depth in (2, 3, 4))]
    return change.method == "PATCH" and any(at(change.body, path) is None for path in paths)


def counts(limit: Tree) -> tuple[object, ...]:
    """Two limits can share a counter if this is equal."""
    return tuple(limit.get(name, ABSENT) for name in ("kind", "cost", "period", "time_zone", "window_ms"))


def is_protected(limit: Tree) -> bool:
    return limit["cost"] == "spend" or "period" in limit or limit["window_ms"] >= DAY_MS


def successor(name: str, before: Tree, after: Tree) -> str | None:
    """Returns the limit that keeps the counter of the limit `name`."""

    def alike(limits: Tree) -> set[str]:
        return {other for other, limit in limits.items() if counts(limit) == counts(before[name])}

    if name in alike(after):
        return name
    # If several limits are alike, they pair up in name order.
    gone, new = sorted(alike(before) - alike(after)), sorted(alike(after) - alike(before))
    return dict(zip(gone, new, strict=False)).get(name)
