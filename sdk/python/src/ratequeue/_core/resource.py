"""Static types for resource definitions. Only the server validates them at run time."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, Optional, TypedDict


class _Limit(TypedDict):
    kind: Literal["rate", "concurrency"]
    quota: int
    """Units per window, or units held at the same time."""


class LimitSettings(_Limit, total=False):
    """One limit of a resource. Omitted fields take the server's defaults."""

    window_ms: int
    """Window length in milliseconds. Required for a rate."""
    algorithm: Literal["sliding_window", "token_bucket"]
    burst: int
    """Capacity of a token bucket."""
    overdraft: bool
    """Grants a load above ``burst`` (up to ``quota``) when the bucket is full, and leaves the bucket in debt."""
    cost: str
    """The charge per acquire: ``"one"``, ``"load"``, or the name of a dimension of the load."""
    true_up: Literal["both", "debit_only", "none"]
    """The directions in which reported usage corrects a rate."""


class QueueSettings(TypedDict, total=False):
    """The ``queue`` of a resource. Omitted fields take the server's defaults and are not sent."""

    max_waiting: int
    """Maximum number of waiters (default 10,000)."""
    max_wait_ms: int
    """Maximum wait in milliseconds (default 60,000)."""
    claim_ms: int
    """Milliseconds within which a disconnected waiter must claim its grant before it lapses: 0 to 60,000 (default 5,000).
    With 0, disconnected waiters are skipped.
    """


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


class _Resource(TypedDict):
    limits: Mapping[str, LimitSettings]


class ResourceSettings(_Resource, total=False):
    """A resource definition. Omitted fields take the server's defaults."""

    placement: str
    """The region that owns the resource, or ``"global"``."""
    queue: QueueSettings
    lease: LeaseSettings
    feedback: FeedbackSettings


class LimitChanges(TypedDict, total=False):
    """Changes to one limit. None restores the server's default."""

    kind: Literal["rate", "concurrency"]
    quota: int
    window_ms: Optional[int]
    algorithm: Optional[Literal["sliding_window", "token_bucket"]]
    burst: Optional[int]
    overdraft: Optional[bool]
    cost: Optional[str]
    true_up: Optional[Literal["both", "debit_only", "none"]]


class ResourceChanges(TypedDict, total=False):
    """A JSON merge patch for a resource. Omitted fields are unchanged, and a limit set to None is removed."""

    limits: Mapping[str, Optional[LimitChanges]]
    queue: Optional[QueueSettings]
    lease: Optional[LeaseSettings]
    feedback: Optional[FeedbackSettings]
