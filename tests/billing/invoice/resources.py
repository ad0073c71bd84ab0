"""The resources that an operator might create for a model. A resource's name is CATALOG/MODEL.

listed    All of the provider's prices
second    The same, for a second layer around one request
members   The same, with a budget for each user of a tenant
own       The same, with a resource for each tenant
basic     Only the prices that a definition requires
catchall  The prices of the most expensive model, as in the manual's template
free      The catch-all prices, and a fee of 0
unpriced  Neither prices nor budgets
"""

from decimal import Decimal

from instructions import Json
from ratequeue import presets

from invoice.price_list import PRICE_LIST
from invoice.provider import QUOTA

CATCH_ALL = {"input": "15", "output": "75", "cache_read": "15"}


def prices_of(resource: str) -> dict[str, str]:
    catalog, *_, model = resource.split("/")
    match catalog:
        case "basic":
            return {item: PRICE_LIST[model][item] for item in CATCH_ALL}
        case "catchall":
            return CATCH_ALL
        case "free":
            return {**CATCH_ALL, "one": "0"}
        case "unpriced":
            return {}
    return PRICE_LIST[model]


def budgets_of(resource: str) -> list[str]:
    by_catalog = {"unpriced": [], "own": [], "members": ["tenant:{lane}", "member:{lane}:{metadata.user}"]}
    return by_catalog.get(resource.partition("/")[0], ["tenant:{lane}"])


def definition(resource: str) -> Json:
    if "/claude" in resource:
        limits = presets.anthropic(rpm=QUOTA, itpm=QUOTA, otpm=QUOTA)
    elif resource.endswith("/geocoder"):
        limits = {"limits": {"rate": {"kind": "rate", "quota": QUOTA, "window_ms": 1000, "cost": "one"}}}
    else:
        limits = presets.openai(rpm=QUOTA, tpm=QUOTA)
    prices = {item: f"{Decimal(price):.6f}" for item, price in prices_of(resource).items()}
    return {**limits, "prices": prices, "budgets": budgets_of(resource)}
