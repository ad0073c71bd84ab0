"""The part of ``Acquire`` that the blocking and the asyncio client share."""

from __future__ import annotations

import functools
import itertools
import warnings
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Callable, Generic, Optional, TypeVar

from . import _limited
from ._core import wire
from ._core.durations import Duration
from ._core.effects import MakeFlow
from ._core.flows import abandoning
from ._core.flows.grants import Attempt
from ._core.names import Id
from ._core.settings import OnUnavailable, OnWait, check_on_unavailable
from ._core.wire import AcquireRequest, Load, Target
from ._lease import BaseLease
from ._runtime import transport
from ._runtime.runner import Runner
from ._wrap import context
from .errors import ConfigurationError, RateQueueError

R = TypeVar("R")
L = TypeVar("L")
A = TypeVar("A", bound="BaseAcquire[Any, Any]")

_NEVER_ENTERED = (
    "the result of acquire() or try_acquire() was never entered, so nothing was limited: "
    "use it in a `with` or `async with` statement, or call .open()"
)
_TEST_FOR_NONE = (
    ". The block also runs without a lease, "
    "so write `with try_acquire(...) as lease:`, and do the work under `if lease is not None:`"
)
_NO_TRUTH_VALUE = (
    "the result of acquire() or try_acquire() is no lease, so it cannot be tested: "
    "write `with try_acquire(...) as lease:`, or call .open(), and test whether the lease is None"
)
_last_failure = [object()]
"""Replaced whenever an acquire of this process ends without a lease."""


class BaseAcquire(Generic[R, L]):
    """The arguments of one acquire, which can be used once."""

    _is_unused = False

    def __init__(
        self,
        runners: Callable[[], R],
        on_rejected: Callable[[RateQueueError], L],
        resource: Target,
        load: Load,
        timeout: Optional[Duration],
        priority: Optional[int],
        ttl: Optional[Duration],
        idempotency_key: Optional[str],
        on_unavailable: Optional[OnUnavailable],
        metadata: Optional[Mapping[str, str]],
        on_wait: Optional[OnWait],
        retry_timeout: Optional[Duration],
        lane: Optional[Id] = None,
    ) -> None:
        self._find_runners = runners
        self._on_rejected = on_rejected
        # Validation and the idempotency key are deferred until the acquire is used.
        self._make_request = functools.partial(
            wire.acquire_request, resource, load, timeout, ttl=ttl, key=idempotency_key, retry_timeout=retry_timeout
        )
        self._tenant = (lane, priority, metadata)
        # A task may run the acquire after its block of options has ended.
        self._options = context.current.get()
        self._fields: Mapping[str, Any] = {}
        self._on_unavailable = None if on_unavailable is None else check_on_unavailable(on_unavailable)
        self._on_wait = on_wait
        self._uses = itertools.count()
        self._lease: Any = None
        self._failure_before = _last_failure[0]
        self._is_unused = True

    if not TYPE_CHECKING:  # Type checkers would accept any attribute.

        def __getattribute__(self, name: str) -> Any:
            # The lookup counts as a use, because a task that is cancelled early never runs the method's body.
            if name == "open":
                self._is_unused = False
            return object.__getattribute__(self, name)

    def __bool__(self) -> bool:
        self._is_unused = False
        raise TypeError(_NO_TRUTH_VALUE)

    def __del__(self) -> None:
        # After a failure of another acquire, as in an ExitStack, the program is right to skip this one.
        if self._is_unused and self._failure_before is _last_failure[0]:
            advice = _TEST_FOR_NONE if self._on_rejected is return_none else ""
            # Without the resource's name, so that Python shows it once for each line, and not for each user.
            warnings.warn(_NEVER_ENTERED + advice, RuntimeWarning, stacklevel=2)

    def _with_fields(self: A, fields: Mapping[str, Any]) -> A:
        """Adds the fields that only the acquire of an HTTP request has, such as its earmark."""
        self._fields = fields
        return self

    def _begin(self) -> tuple[R, AcquireRequest]:
        self._is_unused = False
        # next() is atomic, so only one of several concurrent users gets a lease.
        if next(self._uses):
            raise ConfigurationError("this acquire was already used: call acquire for each block and each open()")
        try:
            lane, priority, metadata = self._tenant
            if block := self._options or context.current.get():
                lane, priority, metadata = context.completed(block, lane, priority, metadata)
            runners, request = self._find_runners(), self._make_request(priority, metadata=metadata, lane=lane)
        except BaseException:
            note_failure()
            raise
        if self._fields:
            request.fields = {**request.fields, **self._fields}
        return runners, request

    def _enter(self, lease: L) -> L:
        self._lease = lease
        if isinstance(lease, BaseLease):
            _limited.enter(lease)
        return lease

    def _leave(self) -> Any:
        """Returns the lease of the ending block, or None."""
        lease = self._lease
        if lease is not None:
            _limited.leave(lease)
        return lease


def note_failure() -> None:
    _last_failure[0] = object()


def start_attempt(runner: Runner, request: AcquireRequest, on_wait: Optional[OnWait]) -> tuple[Attempt, MakeFlow]:
    """Returns a new attempt and the flow that abandons it, which is registered as a cleanup."""
    # First, because it is slow: an interrupt here has nothing to abandon, and a cleanup would have no time for it.
    transport.warm_up(runner.core.settings)
    attempt = Attempt(backlog=runner.backlog if on_wait is None else None, slots_max=runner.requests_max)
    abandon = functools.partial(abandoning.abandon, runner.core, request, attempt, runner.core.settings.retry_timeout)
    runner.cleanups[attempt] = abandon
    return attempt, abandon


def reraise(error: RateQueueError) -> Any:
    raise error


def return_none(error: RateQueueError) -> None:
    return None
