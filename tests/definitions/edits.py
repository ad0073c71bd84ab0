"""The effect of each kind of change on a definition's own layer. `below` is what the definition inherits."""

from typing import Any

from layers import ABSENT, COMPLETE, DEFAULTS, Path, Tree, at, complete, effective, over, replaced, values

MAPS = ("limits", "prices", "lanes")
SECTIONS = ("queue", "lease")
FIELDS = (*MAPS, "budgets", "shadow_budgets", "usage_days", "regional_copies")


def put(own: Tree, body: Tree, replace: bool) -> Tree:
    layer = {field: complete(body[field]) for field in FIELDS if field in body}
    for lane, entry in body.get("lanes", {}).items():
        if entry.get("max") == {}:
            layer = replaced(layer, ("lanes", lane, "max"), complete({}))
    for section in SECTIONS:
        defaults = dict.fromkeys(DEFAULTS[section]) if "limits" in body and not replace else {}
        layer = replaced(layer, (section,), defaults | body.get(section, {}) or ABSENT)
    return dict(over({} if replace else own, layer))


def patch(own: Tree, below: Tree, body: Tree) -> Tree:
    # Only a read that is put back unedited has no fields.
    if not body:
        return own
    for path in body.get("follow", []):
        own = {} if path == "*" else follow(own, below, tuple(path.split(".")))
    layer = {field: value for field, value in body.items() if field in (*FIELDS, *SECTIONS)}
    for name, limit in layer.get("limits", {}).items():
        if not isinstance(at(over(below, own), ("limits", name)), dict):
            layer = replaced(layer, ("limits", name), complete(limit))
    maps = [(field,) for field in MAPS] + [("lanes", lane, "max") for lane in layer.get("lanes") or ()]
    emptied = dict.fromkeys(maps, complete({})) | {(name,): dict.fromkeys(DEFAULTS[name]) for name in SECTIONS}
    for path, empty in emptied.items():
        if at(layer, path) is None:
            layer = replaced(layer, path, empty)
    own = over(own, layer)
    for field in ("budgets", "shadow_budgets"):
        present = over(below, own).get(field) or []
        if added := tuple(entry for entry in body.get(f"add_{field}", []) if entry not in present):
            own = over(own, {field: added})
    return without_idle_removals(own, below)


def follow(own: Tree, below: Tree, path: Path) -> Tree:
    """Drops one field. A complete object around it is first spelled out, so that its other fields stay."""
    for depth in range(1, len(path)):
        parent, inherited = at(own, path[:depth]), at(values(below), path[:depth])
        if not isinstance(parent, dict):
            return own
        if COMPLETE in parent:
            hidden = dict.fromkeys(inherited if isinstance(inherited, dict) else ())
            kept = {key: value for key, value in parent.items() if key != COMPLETE}
            own = replaced(own, path[:depth], hidden | kept)
    return replaced(own, path, ABSENT)


def without_idle_removals(own: Tree, below: Tree) -> Tree:
    """Drops the removal of each limit, price or lane that is not inherited."""
    for field in MAPS:
        for key, value in own.get(field, {}).items():
            if value is None and (COMPLETE in own[field] or at(values(below), (field, key)) is ABSENT):
                own = replaced(own, (field, key), ABSENT)
    return own


def keeping(own: Tree, below: Tree, wanted: Tree) -> Tree:
    """Adds to a layer what it needs to give the effective definition `wanted`."""
    for name, limit in wanted["limits"].items():
        if not limit.keys() <= effective(over(below, own))["limits"].get(name, {}).keys():
            own = replaced(own, ("limits", name), complete(limit))
    if missing := wanted["lanes"].keys() - effective(over(below, own))["lanes"].keys():
        own = over(own, {"lanes": {lane: {} for lane in missing}})
    # A lane inherits from shorter prefixes, so one addition can make another necessary.
    while missing := difference(settings(effective(over(below, own))), settings(wanted)):
        own = over(own, missing)
    return without_idle_removals(own, below)


def settings(definition: Tree) -> Tree:
    """Returns an effective definition as the fields that a request would set."""
    fields = {field: definition[field] for field in (*FIELDS, *SECTIONS)}
    if not any(fields[field] for field in ("usage_days", "prices", "budgets", "shadow_budgets")):
        fields["usage_days"] = None
    return replaced(fields, ("queue", "max_wait_ms"), None) if definition["uncapped_waits"] else fields


def difference(actual: Tree, wanted: Tree) -> Tree:
    def change(has: Any, wants: Any) -> Any:
        return difference(has, wants) if isinstance(has, dict) and isinstance(wants, dict) else wants

    keys = sorted(actual.keys() | wanted.keys())
    return {key: change(actual.get(key), wanted.get(key)) for key in keys if actual.get(key) != wanted.get(key)}
