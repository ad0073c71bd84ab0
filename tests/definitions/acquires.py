"""The model's acquires: what a request is charged, and which budgets reject it."""

from dataclasses import dataclass

from layers import Tree
from model import RESOURCES, Key, Model, Rejected

MILLION = 1_000_000


@dataclass(frozen=True)
class Acquire:
    resource: str
    lane: str
    load: int
    # The release reports this much more than the load.
    excess: int = 0


def budgets(definition: Tree, field: str, lane: str) -> list[str]:
    return [name.replace("{lane}", lane) for name in definition[field]]


def spend(definition: Tree, load: int) -> int:
    prices: dict[str, int] = definition["prices"]
    return (prices.get("load", 0) * load + prices.get("one", 0)) // MILLION


def obstacle(model: Model, definition: Tree, name: str, has_regions: bool) -> set[str]:
    """Returns the possible errors if the resource with this definition cannot charge the budget `name`."""
    budget = model.definition(Key(RESOURCES, name))
    if not budget:
        return {"resource-not-found"}
    if has_regions and not budget["regional_copies"]:
        return {"resource-not-found", "invalid-resource"}
    counts_spend = any(limit["cost"] == "spend" for limit in budget["limits"].values())
    return {"invalid-resource"} if counts_spend and not definition["prices"] else set()


def charges(model: Model, request: Acquire, load: int, has_regions: bool) -> dict[str, dict[str, int]]:
    """Returns the charge to each rate limit of the resource, and of each budget that it can charge."""
    definition = model.definition(Key(RESOURCES, request.resource))
    assert definition
    amounts = {"one": 1, "load": load, "spend": spend(definition, load)}
    names = [name for field in ("budgets", "shadow_budgets") for name in budgets(definition, field, request.lane)]
    return {
        name: {limit: amounts[spec["cost"]] for limit, spec in model.limits(name).items() if spec["kind"] == "rate"}
        for name in (request.resource, *names)
        if name == request.resource or not obstacle(model, definition, name, has_regions)
    }


def counted(model: Model, request: Acquire, load: int, has_regions: bool) -> dict[str, dict[str, int]]:
    """Returns the part of the charges that counts. Except for spend and in a copy, debt is at most one quota."""

    def room(name: str, limit: str, amount: int) -> int:
        spec, used = model.limits(name)[limit], model.used.get(name, {}).get(limit, 0)
        return amount if spec["cost"] == "spend" or has_regions else min(amount, max(0, 2 * spec["quota"] - used))

    return {
        name: {limit: room(name, limit, amount) for limit, amount in amounts.items()}
        for name, amounts in charges(model, request, load, has_regions).items()
    }


def admit(model: Model, request: Acquire, has_regions: bool) -> None:
    """Raises `Rejected` with every reason that the server could give."""
    definition = model.definition(Key(RESOURCES, request.resource))
    if not definition:
        raise Rejected("resource-not-found")
    reasons = set()
    amounts = charges(model, request, request.load, has_regions)
    for name in budgets(definition, "budgets", request.lane):
        reasons |= obstacle(model, definition, name, has_regions)
        if name in model.paused:
            reasons.add("paused")
        for limit, amount in amounts.get(name, {}).items():
            quota = model.limits(name)[limit]["quota"]
            if amount + model.used.get(name, {}).get(limit, 0) > quota:
                reasons.add("load-exceeds-capacity" if amount > quota else "limit-exceeded")
    if reasons:
        raise Rejected(*sorted(reasons))


def charge(model: Model, request: Acquire, has_regions: bool) -> None:
    for name, amounts in counted(model, request, request.load + request.excess, has_regions).items():
        for limit, amount in amounts.items():
            if amount:
                used = model.used.setdefault(name, {})
                used[limit] = used.get(limit, 0) + amount
                if name == request.resource and model.has_ceiling(name, request.lane, limit):
                    model.used_ceilings.setdefault(name, set()).add((request.lane, limit))
