"""A mixin for Celery tasks that hold a lease while they run.

    class Limited(RateQueueTask, celery.Task):
        ratequeue_resource = "openai-eu"
        ratequeue_load = 2000

    @app.task(base=Limited)
    def summarise(text): ...

If the lease is not granted within ``ratequeue_timeout`` seconds, the task returns to the broker with the server's estimate as
its countdown. This does not count as one of the task's own retries. The task loses its queue position, so tasks that must run
in order need a longer ``ratequeue_timeout``. Inside the task, ``ratequeue.current_lease()`` returns the lease.

A task that a budget rejects fails with that error, unless the budget will fit it within the longest countdown.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Callable, NoReturn, Optional, Union
from uuid import UUID

from celery.exceptions import Reject, Retry

from . import _limited
from ._core.names import Id, with_lane
from ._core.wire import Load, Target
from ._sync.client import Client
from ._sync.decorator import holding
from ._sync.functions import acquire
from ._wrap import context
from .errors import QueueFull, RateQueueError, Rejected, Unavailable, WaitTimeout

WAITS = "ratequeue-waits"
"""The message header that counts how often a task was requeued."""
VISIBILITY_SHARE = 0.4


class RateQueueTask:
    """A mixin that must precede ``celery.Task`` in the bases of a task class."""

    ratequeue_resource: Target = ""
    """The resource to acquire, or a list of resources of which the first to be free is used. ``{lane}`` in a name stands for
    the task's lane, and ``{lane=default}`` also accepts a task without one."""
    ratequeue_load: Union[Load, Callable[..., Load]] = 1
    """The load, or a ``staticmethod`` that computes it from the task's arguments."""
    ratequeue_lane: _limited.LaneOf = None
    """The lane, or a ``staticmethod`` that computes it from the task's arguments."""
    ratequeue_timeout: Optional[float] = 5.0
    """Seconds for which a worker waits in the queue."""
    ratequeue_retry: float = 5.0
    """Countdown in seconds when the server gives no estimate."""
    ratequeue_retry_max: float = 300.0
    """Maximum countdown in seconds. It is also kept below half of the broker's ``visibility_timeout``."""
    ratequeue_retries_max: Optional[int] = None
    """Number of requeues before the task fails with the acquire's error. None is unlimited."""
    ratequeue_options: Mapping[str, Any] = {}
    """Other arguments of :func:`ratequeue.acquire`."""
    ratequeue_client: Optional[Client] = None
    """The client; the shared one by default."""

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        task: Any = self
        call: Any = super().__call__  # type: ignore[misc]
        options = _limited.checked("ratequeue_options", self.ratequeue_options, shared=self.ratequeue_client is None)
        acquire_lease: Any = acquire if self.ratequeue_client is None else self.ratequeue_client.acquire

        # Read from the class, so that a plain function is not bound as a method.
        load: _limited.LoadOf = type(self).ratequeue_load
        lane = self.ratequeue_lane if isinstance(self.ratequeue_lane, (str, int, UUID)) else type(self).ratequeue_lane
        options = _limited.options_of({"lane": lane, "timeout": self.ratequeue_timeout, **options}, args, kwargs)
        own_or_enclosing, _, _ = context.completed(context.current.get(), options["lane"], None, None)
        resource = _in_lane(self.ratequeue_resource, own_or_enclosing)
        ran: list[bool] = []

        def run(*args: Any, **kwargs: Any) -> Any:
            ran.append(True)
            return call(*args, **kwargs)

        try:
            return holding(acquire_lease, resource, load, options)(run)(*args, **kwargs)
        except (Rejected, WaitTimeout, QueueFull, Unavailable) as error:
            # An error from the task's own body is not a reason to requeue it.
            if ran or task.request.called_directly:
                raise
            self._requeue(error)

    def _countdown_max(self) -> float:
        """Returns the longest safe countdown.

        A worker holds a delayed message without acknowledging it. Redis and SQS redeliver such a message after the visibility
        timeout, and the task then runs twice.
        """
        conf = self.app.conf  # type: ignore[attr-defined]
        timeouts = [(conf.broker_transport_options or {}).get("visibility_timeout"), conf.get("visibility_timeout")]
        return min([self.ratequeue_retry_max, *(float(seconds) * VISIBILITY_SHARE for seconds in timeouts if seconds)])

    def _requeue(self, error: RateQueueError) -> NoReturn:
        """Sends the task back to the broker, like ``Task.retry`` but without counting a retry."""
        task: Any = self
        request = task.request
        headers = dict(request.headers or {})
        waits = headers[WAITS] = int(headers.get(WAITS, 0)) + 1
        if self.ratequeue_retries_max is not None and waits > self.ratequeue_retries_max:
            raise error
        if error.budget and (getattr(error, "retry_after", None) or math.inf) > self._countdown_max():
            raise error
        after = min(getattr(error, "retry_after", None) or self.ratequeue_retry, self._countdown_max())
        again = task.signature_from_request(request, countdown=after, retries=request.retries, headers=headers)
        # Celery itself reapplies an eager task when it catches Retry.
        if not request.is_eager:
            try:
                again.apply_async()
            except Exception as failure:
                raise Reject(failure, requeue=False) from failure
        raise Retry(exc=error, when=after, is_eager=request.is_eager, sig=again) from error


def _in_lane(target: Target, lane: Optional[Id]) -> Target:
    """Fills ``{lane}`` in a name or a pool. An invalid target is left for the acquire to reject."""
    if isinstance(target, str):
        return with_lane(target, lane)
    if not (isinstance(target, Sequence) and all(isinstance(name, str) for name in target)):
        return target
    # "api/{lane=default}" and "api/default" are the same member for a task without a lane.
    return list(dict.fromkeys(with_lane(name, lane) for name in target))
