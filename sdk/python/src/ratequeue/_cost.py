"""The application's own price of a request: the argument ``cost`` of ``install`` and ``wrap``."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from fractions import Fraction
from typing import Any, Callable, Optional, Union

from ._billing import COUNTS, Billed, Items
from ._core.feedback import Feedback
from ._core.log import warn_once
from ._core.wire import LOAD_MAX


@dataclass(frozen=True)
class CostDetails:
    """The third argument of ``cost``: the facts about a response that may affect its price.

    ``service_tier``: a tier with its own prices, such as ``"priority"`` or ``"flex"``, or None for the standard one.
    ``region``: a region with its own prices, ``"us"`` or ``"eu"``, or None.
    ``model``: the model that the response names, or None.
    ``usage``: the provider's own usage object, or None.
    ``status``: the HTTP status, or None if no response arrived.
    ``headers``: the response's headers, by lowercase name.
    """

    service_tier: Optional[str]
    region: Optional[str]
    model: Optional[str]
    usage: Optional[Mapping[str, Any]]
    status: Optional[int]
    headers: Mapping[str, str]


Cost = Callable[[Optional[str], dict[str, int], CostDetails], Union[Decimal, int, float, str, None]]
"""A function of the request's model, the billed units and the details, which returns whole currency."""


def with_spend(
    feedback: Feedback, cost: Cost, resource: str, model: Optional[str], items: Items, details: CostDetails
) -> Feedback:
    """Adds the result of ``cost`` to a release. If it fails, the resource's prices apply as an estimate."""

    def price(units: Billed) -> Optional[int]:
        amount = cost(model, {**dict.fromkeys(COUNTS, 0), **units}, details)
        return None if amount is None else _millionths(amount)

    try:
        spend = price(items.units)
        if spend is None or feedback.estimated:
            return replace(feedback, spend=spend)
        measured = (price(items.known) or 0) if items.guessed else spend
    except Exception as error:
        message = "the function cost has failed, so the prices of %s apply as an estimate: %r"
        warn_once(("cost", resource), message, resource, error)
        return replace(feedback, estimated=True, estimated_part=None)
    has_guess = items.guessed or feedback.estimated_part
    return replace(feedback, spend=spend, estimated_spend=max(0, spend - measured) if has_guess else None)


def _millionths(amount: object) -> int:
    """Rounds currency up, without the noise of binary fractions: 0.1 + 0.2 is 300,000. Raises if it is invalid."""
    if isinstance(amount, float):
        amount = f"{amount:.15g}"
    if isinstance(amount, bool) or not isinstance(amount, (Decimal, int, str)):
        raise TypeError(f"it returned a {type(amount).__name__}: expected a Decimal, a number, text or None")
    value = Decimal(amount)
    if not (value.is_finite() and 0 <= value <= LOAD_MAX // 10**6):
        raise ValueError(f"it returned {value}: expected an amount of currency from 0 to {LOAD_MAX // 10**6}")
    return math.ceil(Fraction(f"{value:.12f}") * 10**6)
