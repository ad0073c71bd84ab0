"""Static types for resource definitions. Only the server validates them at run time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Optional, TypedDict, Union

Algorithm = Literal["sliding_window", "token_bucket", "fixed_window"]
Period = Literal["minute", "hour", "day", "week", "month"]
Grants = Literal["committed", "fast"]
Amount = Union[int, str]
"""A number of units. Money is an integer of millionths, or currency as text with a decimal point, such as ``"2.50"``."""

OPEN_QUOTA = 10**12
"""On an adaptive resource, a quota of at least this much means that the provider's quota is unknown."""
_PERIOD_MS = {"minute": 60_000, "hour": 3_600_000, "day": 86_400_000, "week": 604_800_000, "month": 2_678_400_000}


def window_ms(limit: Mapping[str, Any]) -> Optional[int]:
    """Returns the window of a rate limit, or the nominal length of its calendar period; None if it has neither."""
    window = limit.get("window_ms") or _PERIOD_MS.get(str(limit.get("period")))
    return int(window) if isinstance(window, (int, float)) else None


def is_adaptive(resource: Mapping[str, Any]) -> bool:
    feedback = resource.get("feedback")
    return isinstance(feedback, Mapping) and feedback.get("adaptive") is True


def open_limits(resource: Mapping[str, Any]) -> list[str]:
    """Returns the names of the rate limits whose quota is left to the provider."""
    limits = resource["limits"].items() if is_adaptive(resource) else ()
    return [name for name, limit in limits if limit.get("kind") == "rate" and limit.get("quota", 0) >= OPEN_QUOTA]


class _Limit(TypedDict):
    kind: Literal["rate", "concurrency"]
    quota: Amount
    """Units per window, or units held at the same time."""


class LimitSettings(_Limit, total=False):
    """One limit of a resource. Omitted fields take the server's defaults."""

    window_ms: int
    """Window length in milliseconds. A rate requires this or ``period``."""
    period: Period
    """The calendar period at whose start a ``fixed_window`` resets. A week starts on Monday."""
    time_zone: str
    """The IANA time zone of ``period`` (default ``"UTC"``)."""
    algorithm: Algorithm
    burst: Amount
    """Capacity of a token bucket."""
    preset_burst: int
    """The burst that a preset chose. Unless you set another ``burst``, no window admits more than ``quota``."""
    overdraft: bool
    """Grants a load above ``burst`` (up to ``quota``) when the bucket is full, and leaves the bucket in debt."""
    cost: str
    """The charge per acquire: ``"one"``, ``"load"``, the name of a dimension of the load, or in a budget ``"spend"``."""
    true_up: Literal["both", "debit_only", "none"]
    """The directions in which reported usage corrects a rate."""


class QueueSettings(TypedDict, total=False):
    """The ``queue`` of a resource. Omitted fields take the server's defaults and are not sent."""

    max_waiting: int
    """Maximum number of waiters (default 10,000)."""
    max_wait_ms: int
    """Maximum wait in milliseconds. If it is unset, an acquire waits for its ``timeout``, or ten minutes without one."""
    claim_ms: int
    """Milliseconds within which a disconnected waiter must claim its grant before it lapses: 0 to 60,000 (default 5,000).
    With 0, disconnected waiters are skipped.
    """
    fail_fast: bool
    """Rejects an acquire at once if it cannot be granted within its wait (default False)."""


class LeaseSettings(TypedDict, total=False):
    """The TTLs of leases, from 1 millisecond to 31 days."""

    default_ttl_ms: int
    """TTL of an acquire that specifies none (default 60,000)."""
    max_ttl_ms: int
    """Maximum TTL (default 900,000)."""


class FeedbackSettings(TypedDict, total=False):
    """The reaction of a resource to provider feedback."""

    max_pause_ms: int
    """Longest pause that a ``throttled`` report causes (default 60,000); 0 ignores such reports."""
    headroom_percent: int
    """Share of a limit's quota that is kept free below an observed ``remaining``: 0 (default) to 50."""
    adaptive: bool
    """Lowers each rate limit's pace to what the provider reports or accepts (default False)."""


class LaneSettings(TypedDict, total=False):
    """The settings of one lane, or under a prefix such as ``"pro:*"`` or ``"*"`` of each other lane that has it.

    An omitted field comes from the entries of shorter prefixes. An empty ``max`` means no ceiling.
    """

    weight: int
    """Share of the granted load while lanes compete: 1 (default) to 1,000."""
    max: Mapping[str, Amount]
    """The most that the lane may use, by limit name."""
    reserve: Mapping[str, Amount]
    """The units that other lanes cannot take, by limit name."""
    max_waiting: int
    """Maximum number of waiters in the lane."""


class InheritingSettings(TypedDict, total=False):
    """A definition whose limits come from a plan or a template, such as ``{"plan": "pro"}``."""

    plan: str
    """The template that this resource follows, whatever its name; ``""`` for none. A template cannot have a plan."""
    placement: str
    """The region that owns the resource, or ``"global"``."""
    grants: Grants
    """``"fast"`` lets nodes grant from reserved blocks without waiting for a commit (default ``"committed"``)."""
    queue: QueueSettings
    lease: LeaseSettings
    feedback: FeedbackSettings
    lanes: Mapping[str, LaneSettings]
    budgets: Sequence[str]
    """The resources that each grant also charges, such as ``"tenant:{lane}"`` or ``"member:{lane}:{metadata.user}"``.
    A request without that lane or metadata is rejected, unless the placeholder has a fallback, as in ``{lane=default}``.
    """
    shadow_budgets: Sequence[str]
    """Budgets that are charged, but reject nothing. Both lists together have at most 4 entries."""
    prices: Mapping[str, Amount]
    """The price of a million units, by dimension: ``"2.50"``, or in millionths ``2_500_000``."""
    usage_days: int
    """Days for which daily usage is kept: 0 to 400 (default 35 with prices or budgets, and otherwise 0)."""
    regional_copies: bool
    """Lets regional resources use this global budget, each through a copy in its region."""


class ResourceSettings(InheritingSettings):
    """A definition with all of its limits. :meth:`Resources.put` describes the effect of an omitted field."""

    limits: Mapping[str, LimitSettings]


class LimitChanges(TypedDict, total=False):
    """Changes to one limit. None restores the server's default."""

    kind: Literal["rate", "concurrency"]
    quota: Amount
    window_ms: Optional[int]
    period: Optional[Period]
    time_zone: Optional[str]
    algorithm: Optional[Algorithm]
    burst: Optional[Amount]
    preset_burst: Optional[int]
    overdraft: Optional[bool]
    cost: Optional[str]
    true_up: Optional[Literal["both", "debit_only", "none"]]


class LaneChanges(TypedDict, total=False):
    """Changes to one lane. None restores the default, or removes a ceiling or a reserve."""

    weight: Optional[int]
    max: Optional[Mapping[str, Optional[Amount]]]
    reserve: Optional[Mapping[str, Optional[Amount]]]
    max_waiting: Optional[int]


class ResourceChanges(TypedDict, total=False):
    """A JSON merge patch for a resource. Omitted fields are unchanged, and a limit or lane set to None is removed.

    ``follow`` lists the own fields that follow the plan or template again, such as ``"limits.rpm.quota"``, or ``"*"`` for
    all of them. A ``plan`` of None leaves the plan.
    """

    plan: Optional[str]
    follow: Sequence[str]
    limits: Mapping[str, Optional[LimitChanges]]
    grants: Optional[Grants]
    queue: Optional[QueueSettings]
    lease: Optional[LeaseSettings]
    feedback: Optional[FeedbackSettings]
    lanes: Optional[Mapping[str, Optional[LaneChanges]]]
    budgets: Optional[Sequence[str]]
    shadow_budgets: Optional[Sequence[str]]
    add_budgets: Sequence[str]
    add_shadow_budgets: Sequence[str]
    prices: Optional[Mapping[str, Optional[Amount]]]
    usage_days: Optional[int]
    regional_copies: Optional[bool]
