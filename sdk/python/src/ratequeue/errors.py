"""The exceptions of this package. All derive from :class:`RateQueueError`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Optional, TypedDict

from ._remaining import LimitStatus, parse

if TYPE_CHECKING:
    from typing_extensions import Unpack


class ErrorFields(TypedDict, total=False):
    """The keyword arguments that every error takes. :class:`RateQueueError` describes them."""

    code: Optional[str]
    status: Optional[int]
    request_id: Optional[str]
    budget: Optional[str]
    field: Optional[str]


class RateQueueError(Exception):
    """Base class of all errors of this package.

    ``code`` is the server's error code, such as ``"limit-exceeded"``, or None if no server sent one. ``status`` is the
    HTTP status, and ``request_id`` the idempotency key of the request. ``budget`` is the name of the budget that failed an
    acquire, or None. If it is set, the error describes that budget and not the resource. ``field`` is the field
    of the request that the server rejected, such as ``"load"`` or a path in a definition, or None.

    Every attribute of an error is also a keyword argument, so a test can raise ``Rejected("over", budget="tenant:acme")``.
    """

    def __init__(
        self,
        message: str,
        *,
        code: Optional[str] = None,
        status: Optional[int] = None,
        request_id: Optional[str] = None,
        budget: Optional[str] = None,
        field: Optional[str] = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.status = status
        self.request_id = request_id
        self.budget = budget
        self.field = field
        # True if an earlier attempt of the same request may have taken effect.
        self._outcome_unknown = False
        # The id of the lease, if an acquire failed because its lease has expired.
        self._expired_lease: Optional[str] = None


class _Blocked(RateQueueError):
    _ratelimit: object = None

    def __init__(
        self,
        message: str,
        *,
        retry_after: Optional[float] = None,
        violated: Sequence[str] = (),
        limits: Optional[Mapping[str, LimitStatus]] = None,
        **fields: Unpack[ErrorFields],
    ) -> None:
        super().__init__(message, **fields)
        self.retry_after = retry_after
        """Estimated seconds until a retry can succeed, or None."""
        self.violated = tuple(violated)
        """The exhausted limits (``lane:NAME`` for a lane's ceiling), ``pause:CAUSE``, ``queue`` for earlier waiters, or
        ``earmark:NAME`` for a budget's limit whose rest is earmarked."""
        self._limits = limits

    @property
    def limits(self) -> Mapping[str, LimitStatus]:
        """The remaining quota, as in :attr:`Lease.limits`. For a pool, it has only budgets."""
        return parse(self._ratelimit) if self._limits is None else self._limits


class Rejected(_Blocked):
    """An acquire cannot be granted now, and does not wait because of ``timeout=0``, a ``budget`` or ``queue.fail_fast``.

    An overloaded cluster also rejects an acquire that does not wait.
    """


class Paused(Rejected):
    """An acquire that does not wait found the resource or a ``budget`` paused, by an operator or after a provider's 429."""


class WaitTimeout(_Blocked, TimeoutError):
    """The lease was not granted in time, because of a limit, a ``budget``'s earmarks or an overloaded cluster.

    Also a ``TimeoutError``.
    """


class QueueFull(_Blocked):
    """The acquire cannot be granted now, and the queue is full, or the maximum number of lanes or instances is reached."""


class LoadTooLarge(RateQueueError):
    """The load exceeds what a limit can ever admit, so waiting does not help.

    ``limit`` is the name of that limit, ``cost`` the cost of the load under it, and ``capacity`` the largest cost that it
    can grant.
    """

    def __init__(
        self,
        message: str,
        *,
        limit: Optional[str] = None,
        cost: Optional[int] = None,
        capacity: Optional[int] = None,
        **fields: Unpack[ErrorFields],
    ) -> None:
        super().__init__(message, **fields)
        self.limit = limit
        self.cost = cost
        self.capacity = capacity


class LeaseLost(RateQueueError):
    """The lease is no longer valid: the server may have granted its capacity to another client."""

    def __init__(
        self,
        message: str,
        *,
        state: Optional[str] = None,
        **fields: Unpack[ErrorFields],
    ) -> None:
        super().__init__(message, **fields)
        self.state = state
        """The final state, if known: ``"released"``, ``"expired"``, ``"cancelled"``, ``"timed_out"``, ``"rejected"``,
        ``"lapsed"`` (granted while its client was disconnected, and not claimed in time), or one that a newer server adds."""


class Unavailable(RateQueueError):
    """No node completed the request within ``retry_timeout``.

    ``no_effect`` is True if the request certainly had no effect. Otherwise an acquire may have been granted. The client
    then releases that lease in the background, or it expires after its TTL. ``retry_after`` is the delay in seconds that
    an overloaded server asked for, or None.
    """

    def __init__(
        self,
        message: str,
        *,
        no_effect: bool = False,
        retry_after: Optional[float] = None,
        **fields: Unpack[ErrorFields],
    ) -> None:
        super().__init__(message, **fields)
        self.no_effect = no_effect
        self.retry_after = retry_after


class IncompleteReport(Unavailable):
    """A usage report may lack usage, so it is unfit for an invoice. ``allow_partial=True`` accepts such a report.

    ``gaps`` describes each cause, such as expired rows, and ``rows`` has the rows that the server returned. ``unreachable``
    names the placements that did not respond. If it is empty, a retry finds the same gaps.
    """

    def __init__(
        self,
        message: str,
        *,
        gaps: Sequence[str] = (),
        unreachable: Sequence[str] = (),
        rows: Sequence[dict[str, Any]] = (),
        no_effect: bool = True,
        retry_after: Optional[float] = None,
        **fields: Unpack[ErrorFields],
    ) -> None:
        super().__init__(message, no_effect=no_effect, retry_after=retry_after, **fields)
        self.gaps = tuple(gaps)
        self.unreachable = tuple(unreachable)
        self.rows = list(rows)


class AuthError(RateQueueError):
    """The API key is missing or invalid, or lacks the required scope."""


class ConfigurationError(RateQueueError):
    """The request cannot succeed as written: an argument, a name, a resource definition or a URL is invalid.

    With the code ``"placement-mismatch"``, ``placements`` maps each existing member of the pool to its placement.
    Otherwise it is None.
    """

    def __init__(
        self, message: str, *, placements: Optional[Mapping[str, str]] = None, **fields: Unpack[ErrorFields]
    ) -> None:
        super().__init__(message, **fields)
        self.placements = placements


class NotFound(ConfigurationError):
    """The resource or template does not exist."""


class Conflict(ConfigurationError):
    """The request conflicts with the current state and had no effect.

    ``code`` is ``"version-conflict"`` (the resource has changed, or already exists), ``"placement-conflict"`` (it is in
    another region), ``"idempotency-conflict"`` (the key was used for a different request), ``"template-conflict"`` (the
    ``match`` is taken or would change, or a definition that follows the template would become invalid),
    ``"template-in-use"`` (an instance has a lease) or ``"usage-would-be-lost"`` (the change needs ``discard_usage``).
    ``affected`` is the first resource or template that the change would make invalid, or whose usage it would discard, or
    None.
    """

    def __init__(
        self,
        message: str,
        *,
        affected: Optional[str] = None,
        placements: Optional[Mapping[str, str]] = None,
        **fields: Unpack[ErrorFields],
    ) -> None:
        super().__init__(message, placements=placements, **fields)
        self.affected = affected
