"""The part of ``Acquire`` that the blocking and the asyncio client share."""

from __future__ import annotations

import functools
import itertools
import warnings
from collections.abc import Mapping
from typing import Any, Callable, Generic, Optional, TypeVar

from . import _limited
from ._core import wire
from ._core.durations import Duration
from ._core.effects import MakeFlow
from ._core.flows import Attempt
from ._core.names import Id
from ._core.settings import OnUnavailable, OnWait, check_on_unavailable
from ._core.wire import AcquireRequest, Load, Target
from ._lease import BaseLease
from ._runtime import transport
from ._runtime.runner import Runner
from .errors import ConfigurationError, RateQueueError

R = TypeVar("R")
L = TypeVar("L")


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
        priority: int,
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
            wire.acquire_request, resource, load, timeout, priority, ttl, idempotency_key, metadata, retry_timeout, lane
        )
        self._on_unavailable = None if on_unavailable is None else check_on_unavailable(on_unavailable)
        self._on_wait = on_wait
        self._uses = itertools.count()
        self._lease: Any = None
        self._outer_lease: Any = None
        self._is_unused = True

    def __del__(self) -> None:
        if self._is_unused:
            # Without the resource's name, so that Python shows it once for each line, and not for each user.
            warnings.warn(
                "the result of acquire() or try_acquire() was never entered, so nothing was limited: "
                "use it in a `with` or `async with` statement, or call .open()",
                RuntimeWarning,
                stacklevel=2,
            )

    def _begin(self) -> tuple[R, AcquireRequest]:
        self._is_unused = False
        # next() is atomic, so only one of several concurrent users gets a lease.
        if next(self._uses):
            raise ConfigurationError("this acquire was already used: call acquire for each block and each open()")
        return self._find_runners(), self._make_request()

    def _enter(self, lease: L) -> L:
        self._lease = lease
        if isinstance(lease, BaseLease):
            self._outer_lease = _limited.enter(lease)
        return lease

    def _leave(self) -> Any:
        """Returns the lease of the ending block, or None."""
        lease = self._lease
        if lease is not None:
            _limited.leave(lease, self._outer_lease)
        return lease


def start_attempt(runner: Runner, request: AcquireRequest, on_wait: Optional[OnWait]) -> tuple[Attempt, MakeFlow]:
    """Returns a new attempt and the flow that abandons it, which is registered as a cleanup."""
    # First, because it is slow: an interrupt here has nothing to abandon, and a cleanup would have no time for it.
    transport.warm_up(runner.core.settings)
    attempt = Attempt(backlog=runner.backlog if on_wait is None else None, slots_max=runner.requests_max)
    abandon = functools.partial(runner.core.abandon, request, attempt, runner.core.settings.retry_timeout)
    runner.cleanups[attempt] = abandon
    return attempt, abandon


def reraise(error: RateQueueError) -> Any:
    raise error


def return_none(error: RateQueueError) -> None:
    return None
