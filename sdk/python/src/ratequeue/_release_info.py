"""The figures of a finished HTTP request, for ``on_release``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any, Callable, Optional
from urllib.parse import unquote

from . import _remaining
from ._core.feedback import Feedback
from ._core.responses import LeaseView
from ._core.wire import AcquireRequest
from ._remaining import LimitStatus


@dataclass(frozen=True)
class ReleaseInfo:
    """The argument of ``on_release``: one HTTP attempt whose lease has been released.

    ``resource``, ``lane``, ``metadata``: those of the lease.
    ``model``: the request's model, or None.
    ``waited``: the seconds spent waiting for the lease.
    ``cost``: the final spend in whole currency. It is 0 if another lease has paid for the request, and None without a spend or
    without a response from the server.
    ``estimated_cost``: the part of ``cost`` that is an estimate.
    ``usage``: the billed units, by dimension.
    ``budgets``: the status of each enforced budget's limits, by budget and limit. It is that at the grant, except that a limit
    on spend counts this request's final cost.
    """

    resource: str
    model: Optional[str]
    lane: str
    metadata: Mapping[str, str]
    waited: float
    cost: Optional[Decimal]
    estimated_cost: Optional[Decimal]
    usage: Mapping[str, int]
    budgets: Mapping[str, Mapping[str, LimitStatus]]


OnRelease = Callable[[ReleaseInfo], object]


def describe(
    request: AcquireRequest, lease: LeaseView, model: Optional[str], feedback: Feedback, response: Mapping[str, Any]
) -> ReleaseInfo:
    """Describes a release. ``response`` is the server's, and is empty if there was none."""
    spend = response.get("spend") if isinstance(response.get("spend"), int) else None
    is_paid = feedback.paid is not None or "paid" in request.fields
    usage = feedback.billed or (feedback.used if isinstance(feedback.used, Mapping) else {})
    return ReleaseInfo(
        lease.resource,
        model,
        unquote(request.lane),
        dict(request.fields.get("metadata", {})),
        lease.waited,
        None if spend is None else _currency(spend),
        None if spend is None else _currency(response.get("estimated_spend") or 0),
        dict(usage),
        # The response does not state what the budgets of a paid lease were charged.
        _budgets(lease, None if is_paid else spend),
    )


def _currency(millionths: int) -> Decimal:
    return Decimal(f"{millionths}e-6")


def _budgets(lease: LeaseView, spend: Optional[int]) -> dict[str, dict[str, LimitStatus]]:
    budgets: dict[str, dict[str, LimitStatus]] = {}
    on_spend = _remaining.on_spend(lease.ratelimit_policy)
    for key, status in _remaining.parse(lease.ratelimit, lease.ratelimit_policy).items():
        if key.startswith("budget:"):
            budget, _, limit = key.removeprefix("budget:").rpartition(":")
            if spend is not None and key in on_spend:
                reserved = (lease.budgets or {}).get(budget, {}).get(limit, 0)
                status = replace(status, remaining=max(0, status.remaining + reserved - spend))
            budgets.setdefault(budget, {})[limit] = status
    return budgets
