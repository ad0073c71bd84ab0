"""Draws random steps. Few names and values are used, so that the steps collide."""

import random
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from acquires import MILLION, Acquire, admit
from layers import Tree, leaves, over
from model import DAY_MS, RESOURCES, TEMPLATES, Change, Key, Model, Rejected


@dataclass(frozen=True)
class Family:
    """Templates with their `match`, which a plan lacks, and the resources that may follow them."""

    templates: dict[str, str | None]
    resources: tuple[str, ...]

    @property
    def keys(self) -> list[Key]:
        return [Key(TEMPLATES, name) for name in self.templates] + [Key(RESOURCES, name) for name in self.resources]


LANES = ("1", "a:1", "a:2", "a:b:1")
TENANTS = Family(
    {"tenants": "t:*", "teams": "t:a:*", "squads": "t:a:b:*", "pro": None, "free": None},
    (*(f"t:{lane}" for lane in LANES), "org"),
)
MODELS = Family({"models": "m:*", "chats": "m:a:*", "large": None}, ("m:1", "m:a:1", "plain"))
KEYS = TENANTS.keys + MODELS.keys
CALENDAR_LIMITS = ("cap", "month", "total")
LARGEST_LOAD = 5000


@dataclass(frozen=True)
class PutBack:
    """Reads a definition, merges `edit` into the response, and puts that."""

    key: Key
    edit: Tree


@dataclass(frozen=True)
class Pause:
    name: str
    is_paused: bool


Step = Change | PutBack | Pause | Acquire


def midday_zones() -> list[str]:
    """Returns two time zones in which no calendar window ends within hours."""
    offset = 12 - datetime.now(UTC).hour
    return [f"Etc/GMT{-hours:+d}" for hours in (offset, offset + 1)]


class Steps:
    def __init__(self, seed: int, has_regions: bool) -> None:
        self.random = random.Random(seed)
        self.has_regions = has_regions
        self.zones = midday_zones()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, *options: Any) -> Any:
        return self.random.choice(options)

    def some(self, options: Any, least: int, most: int) -> list[Any]:
        options = list(options)
        return self.random.sample(options, min(len(options), self.random.randint(least, most)))

    def draw(self, model: Model) -> Iterator[Step]:
        if self.chance(0.3):
            yield from self.spend(model)
        elif self.chance(0.04):
            name = self.pick(*TENANTS.resources)
            yield Pause(name, name not in model.paused)
        elif model.paused and self.chance(0.05):
            yield Pause(self.pick(*sorted(model.paused)), False)
        else:
            spenders = [Key(RESOURCES, name) for name in TENANTS.resources if name in model.used]
            followed = [template for key in spenders for template in model.enclosing(key)]
            yield self.change(model, self.pick(*KEYS, *TENANTS.keys, *spenders, *followed))

    def spend(self, model: Model) -> Iterator[Step]:
        """Sometimes renames a limit right after a charge, before a regional copy can report the charge."""
        requests = list(self.acquires(model))
        yield from requests
        key = Key(RESOURCES, f"t:{requests[0].lane}")
        limits = model.limits(key.name)
        if (names := [name for name in limits if name in CALENDAR_LIMITS]) and self.chance(0.25):
            name = self.pick(*names)
            renamed = self.pick(*[other for other in CALENDAR_LIMITS if other not in limits] or [name])
            target = key if key in model.stored else model.enclosing(key)[-1]
            yield Change("PATCH", target, {"limits": {name: None} | {renamed: limits[name]}})
            yield from self.some(requests, 0, 2)

    def acquires(self, model: Model) -> Iterator[Acquire]:
        """Prefers requests that can be granted, and often tries both sides of what the caps leave."""

        def is_rejected(request: Acquire) -> bool:
            try:
                admit(model, request, self.has_regions)
            except Rejected:
                return True
            return False

        for _ in range(self.pick(1, 8, 8, 8)):
            resource, lane = self.pick(*MODELS.resources), self.pick(*LANES)
            if (
                not is_rejected(Acquire(resource, lane, 1))
                and (model.definition(Key(RESOURCES, resource)) or {})["budgets"]
            ):
                break
        fits = bisect_left(range(1, LARGEST_LOAD + 1), True, key=lambda n: is_rejected(Acquire(resource, lane, n)))
        if 0 < fits < LARGEST_LOAD:
            yield Acquire(resource, lane, fits + 1)
        if 0 < fits < LARGEST_LOAD and self.chance(0.2):
            yield Acquire(resource, lane, fits, excess=self.pick(0, 0, 3000))
        else:
            yield Acquire(resource, lane, self.random.randint(1, 20), excess=self.pick(0, 0, 5))

    def change(self, model: Model, key: Key) -> Change | PutBack:
        definition, discard = model.definition(key), self.chance(0.25)
        kind = self.random.choices(("put", "apply", "patch", "delete", "put back"), (2, 1, 7, 2, 1))[0]
        if not definition and self.chance(0.9):
            kind = self.pick("put", "apply")
        if kind == "delete":
            return Change("DELETE", key, discard_usage=discard)
        if kind in ("put", "apply"):
            return Change("PUT", key, self.body(model, key), replace=kind == "apply", discard_usage=discard)
        if not definition:
            return Change("PATCH", key, {"usage_days": 7})
        if kind == "put back":
            quota = {"limits": {self.pick(*definition["limits"]): {"quota": self.quota(key)}}}
            return PutBack(key, self.pick({}, {}, quota, {"usage_days": self.pick(3, 9)}))
        body: Tree = {}
        for _ in range(self.pick(1, 1, 2)):
            body |= self.patch(model, key, definition)
        return Change("PATCH", key, body, discard_usage=discard)

    def body(self, model: Model, key: Key) -> Tree:
        body: Tree = {}
        is_tenant = key in TENANTS.keys
        if key.kind == TEMPLATES and (match := (TENANTS.templates | MODELS.templates)[key.name]):
            body["match"] = match
        if is_tenant and self.has_regions:
            body["placement"] = "global"
        if self.chance(0.8):
            names = self.some(self.limit_names(key), 1, 2) if self.chance(0.5) else ["cap"]
            body["limits"] = {name: self.limit(key, name) for name in names}
        if key.kind == RESOURCES and self.chance(0.3):
            body["plan"] = self.plan(model, key) or ""
        # A definition with nothing above it needs most fields, or few acquires would charge a budget.
        is_root = key.name in ("tenants", "models", "org", "plain")
        for field, value in self.fields(key, body.get("limits", {"cap": {}})).items():
            if self.chance(0.8 if is_root and field in ("prices", "budgets", "regional_copies") else 0.25):
                body[field] = value
        return body

    def fields(self, key: Key, limits: Tree) -> Tree:
        """Returns a value for each field except `limits`."""
        fields: Tree = {
            "usage_days": self.pick(0, 7, 60),
            "queue": dict(
                self.some({"max_waiting": self.pick(5, 50), "max_wait_ms": self.pick(1000, 9000)}.items(), 1, 2)
            ),
            "lease": {"default_ttl_ms": self.pick(120_000, 300_000)},
        }
        if key in TENANTS.keys:
            return fields | ({"regional_copies": self.chance(0.9)} if self.has_regions else {})
        prices = {"load": self.pick(1, 1, 2, 3) * MILLION} | self.pick({}, {"one": self.pick(1, 4) * MILLION})
        return fields | {
            "prices": prices if self.chance(0.9) else {},
            "budgets": self.pick(*[["t:{lane}"]] * 6, ["t:{lane}", "org"], ["org"], []),
            "shadow_budgets": self.pick([], [], ["org"], ["t:{lane}"]),
            "lanes": {lane: self.lane(limits) for lane in self.some(("*", "*", "a:*", "a:1"), 0, 3)},
        }

    def lane(self, limits: Tree) -> Tree:
        ceilings = {name: self.random.randint(1, 9) * MILLION for name in self.some(limits, 0, 2)}
        settings = {"weight": self.pick(2, 5), "max_waiting": self.pick(2, 3), "max": ceilings}
        return dict(self.some(settings.items(), 1, 2))

    def limit_names(self, key: Key) -> tuple[str, ...]:
        if key in MODELS.keys:
            return ("cap", "total", "rolling", "slots")
        # A rolling window is invalid with regional copies.
        return (*CALENDAR_LIMITS, "rolling") if not self.has_regions or self.chance(0.2) else CALENDAR_LIMITS

    def quota(self, key: Key) -> int:
        """No request exhausts the limits of a model, so only budgets reject."""
        return self.random.randint(1, 20) * (100 if key in TENANTS.keys else 10 * MILLION)

    def cost(self, key: Key) -> str:
        return str(self.pick(*["spend"] * 5, "load", "one")) if key in TENANTS.keys else "load"

    def limit(self, key: Key, name: str) -> Tree:
        limit = {"kind": "rate", "quota": self.quota(key), "cost": self.cost(key)}
        if name == "slots":
            return limit | {"kind": "concurrency"}
        if name == "rolling":
            return limit | {"window_ms": self.pick(DAY_MS - 1, DAY_MS)}
        return limit | {"period": self.pick(*["month"] * 4, "week", "day"), "time_zone": self.zones[0]}

    def plan(self, model: Model, key: Key) -> str | None:
        templates = (TENANTS if key in TENANTS.keys else MODELS).templates
        plans = [name for name, match in templates.items() if not match or self.chance(0.15)]
        plans = [name for name in plans if Key(TEMPLATES, name) in model.stored or self.chance(0.1)]
        return self.random.choice([*plans, *plans, None])

    def patch(self, model: Model, key: Key, definition: Tree) -> Tree:
        kind = self.random.choices(
            ("limits", "field", "follow", "plan"), (5, 3, 2 if model.below(key) else 0.2, 2 * (key.kind == RESOURCES))
        )[0]
        if kind == "limits":
            return {"limits": self.limits_patch(key, definition["limits"])}
        if kind == "plan":
            return {"plan": self.plan(model, key), **self.pick({}, {"follow": ["limits"]})}
        if kind == "follow":
            paths = [path for path, _ in leaves(model.stored[key].own)] if key in model.stored else []
            # The other fields of a limit have defaults that the model lacks.
            paths = [path for path in paths if path[0] != "limits" or path[-1] in ("quota", "period", *path[1:2])]
            path = self.pick(*paths, ("*",), ("limits", self.pick(*definition["limits"]), "quota"))
            return {"follow": [".".join(path[: self.random.randint(1, len(path))])]}
        fields = self.fields(key, definition["limits"])
        field = self.pick(*fields, *(["lanes", "lanes", "prices"] if key in MODELS.keys else []))
        if field.endswith("budgets") and self.chance(0.6):
            return {f"add_{field}": [self.pick("t:{lane}", "org")]}
        return {field: self.with_nulls(fields[field])}

    def with_nulls(self, value: Any) -> Any:
        if self.chance(0.15) or value == {}:
            return None
        return {key: self.with_nulls(item) for key, item in value.items()} if isinstance(value, dict) else value

    def limits_patch(self, key: Key, limits: Tree) -> Tree:
        name, other = self.pick(*limits), self.pick(*self.limit_names(key))
        options = [
            *[{name: {"quota": self.quota(key)}}] * 3,
            {name: {"cost": self.cost(key)}},
            {other: None},
            {other: self.limit(key, other)},
        ]
        if name in CALENDAR_LIMITS:
            renamed = self.pick(*(other for other in CALENDAR_LIMITS if other != name))
            options += [{name: None, renamed: over(limits[name], {"quota": self.quota(key)})}] * 3
            options += [{name: {"period": self.pick("month", "week", "day")}}] * 2
            options += [{name: {"time_zone": self.pick(*self.zones)}}]
        return dict(self.pick(*options))
