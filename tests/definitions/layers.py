"""Definitions as layers of JSON, and the effective definition that a stack of layers gives.

A layer has only the fields that one definition owns. `None` hides what the layers below have, and so does
an object with the key `COMPLETE`. Any other object is merged key by key:

    {"limits": {COMPLETE: True, "cap": {COMPLETE: True, "quota": 10, "period": "day"}}}    a template
    {"limits": {"cap": {"quota": 20}}}                                                     an override

A tuple of budgets adds to the list below. No function here changes its arguments.
"""

from collections.abc import Iterator
from functools import reduce
from typing import Any

Tree = dict[str, Any]
Path = tuple[str, ...]

COMPLETE = "(complete)"
ABSENT = object()
DEFAULTS: Tree = {
    "limits": {},
    "prices": {},
    "budgets": [],
    "shadow_budgets": [],
    "regional_copies": False,
    "queue": {"max_waiting": 10_000, "max_wait_ms": 600_000},
    "lease": {"default_ttl_ms": 60_000},
}


def over(below: Any, above: Any) -> Any:
    """Merges two layers into one that has the same effect."""
    if isinstance(above, tuple) and below is not ABSENT:
        merged = [*(below or []), *(entry for entry in above if entry not in (below or []))]
        return tuple(merged) if isinstance(below, tuple) else merged
    if not isinstance(above, dict) or not isinstance(below, dict) or COMPLETE in above:
        return above
    return below | {key: over(below.get(key, ABSENT), value) for key, value in above.items()}


def stack(layers: list[Tree]) -> Tree:
    return reduce(over, layers, {})


def complete(value: Any) -> Any:
    """Returns a layer that gives exactly `value`, whatever is below it."""
    return {COMPLETE: True} | value if isinstance(value, dict) else value


def values(layer: Any) -> Any:
    """Returns the layer without its markers."""
    if not isinstance(layer, dict):
        return layer
    return {key: values(value) for key, value in layer.items() if key != COMPLETE and value is not None}


def at(layer: Any, path: Path) -> Any:
    for key in path:
        layer = layer.get(key, ABSENT) if isinstance(layer, dict) else ABSENT
    return layer


def replaced(layer: Tree, path: Path, value: Any) -> Tree:
    """Sets the value at a path, or removes it if it is `ABSENT`."""
    key, rest = path[0], path[1:]
    if rest:
        value = replaced(layer.get(key) or {}, rest, value) or ABSENT
    return {name: item for name, item in (layer | {key: value}).items() if item is not ABSENT}


def leaves(layer: Tree, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    for key, value in layer.items():
        if isinstance(value, dict):
            yield from leaves(value, (*path, key))
        elif key != COMPLETE:
            yield (*path, key), value


def owns(layer: Any, path: Path) -> bool:
    """True if the layers below have no say in the value at `path`."""
    for key in path:
        if not isinstance(layer, dict) or COMPLETE in layer:
            return True
        if key not in layer:
            return False
        layer = layer[key]
    return not isinstance(layer, tuple)


def lane_settings(lanes: Tree, lane: str) -> Tree:
    """Returns the settings of a lane or of a prefix, from every entry that covers it."""
    names = [name for name, entry in lanes.items() if isinstance(entry, dict) and covers(name, lane)]
    names.sort(key=lambda name: (not name.endswith("*"), len(name)))
    return {"weight": 1, "max": {}} | dict(values(stack([lanes[name] for name in names])))


def covers(pattern: str, name: str) -> bool:
    return name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern


def effective(layer: Tree) -> Tree:
    """Returns the definition that a read must show for a merged stack."""
    definition: Tree = over(DEFAULTS, values(layer))
    definition["lanes"] = {lane: lane_settings(layer["lanes"], lane) for lane in definition.get("lanes", {})}
    definition["uncapped_waits"] = at(values(layer), ("queue", "max_wait_ms")) is ABSENT
    is_billed = definition["prices"] or definition["budgets"] or definition["shadow_budgets"]
    return {"usage_days": 35 if is_billed else 0} | definition


def is_valid(definition: Tree) -> bool:
    limits = definition["limits"]
    return (
        bool(limits)
        and all(is_valid_limit(limit) for limit in limits.values())
        and all(name in limits for lane in definition["lanes"].values() for name in lane["max"])
        and not (definition["regional_copies"] and any("period" not in limit for limit in limits.values()))
    )


def is_valid_limit(limit: Tree) -> bool:
    windows = len(limit.keys() & {"period", "window_ms"})
    return {"kind", "quota"} <= limit.keys() and windows == (limit["kind"] == "rate")
