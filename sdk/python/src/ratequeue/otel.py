"""OpenTelemetry tracing, which starts when the program sets a global tracer provider. ``Client(tracer=...)`` overrides that.

Each acquire is a ``ratequeue.acquire`` span that ends with the grant or the failure. It has the attributes
``ratequeue.resource``, ``ratequeue.priority`` and ``ratequeue.load`` (the total), and after a grant ``ratequeue.lease_id``,
``ratequeue.waited_s`` and ``ratequeue.degraded``. A rejection is not a span error; it sets ``ratequeue.refused`` to its code.
``ratequeue.lane`` is set unless the lane is the default. For a pool, the resource is the winner, or else all members.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Callable, Optional

from ._core.responses import LeaseView
from ._core.wire import DEFAULT_LANE, AcquireRequest
from .errors import QueueFull, RateQueueError, Rejected, WaitTimeout

Granted = Callable[[LeaseView, bool], None]


def tracer() -> Any:
    """Returns this package's tracer from the global tracer provider."""
    from opentelemetry import trace

    return trace.get_tracer("ratequeue")


_UNTRACED: AbstractContextManager[Granted] = nullcontext(lambda lease, degraded: None)


def acquiring(tracer: Any, request: AcquireRequest) -> AbstractContextManager[Granted]:
    """Wraps an acquire in a span if there is a tracer, and yields a function that records the grant."""
    # A program that has not imported OpenTelemetry does not use it. Another thread may be in the middle of that import.
    if tracer is None and (
        get_provider := getattr(sys.modules.get("opentelemetry.trace"), "get_tracer_provider", None)
    ):
        tracer = _tracer_of(get_provider())
    return _UNTRACED if tracer is None else _span(tracer, request)


@functools.lru_cache(maxsize=1)
def _tracer_of(provider: Any) -> Any:
    """Returns None for a provider that records nothing. Many libraries import OpenTelemetry, and even an empty span takes time."""
    is_idle = type(provider).__name__ in ("ProxyTracerProvider", "NoOpTracerProvider")
    return None if is_idle else provider.get_tracer("ratequeue")


@contextmanager
def _span(tracer: Any, request: AcquireRequest) -> Iterator[Granted]:
    load = request.load if isinstance(request.load, int) else sum(request.load.values())
    attributes = {
        "ratequeue.resource": request.name,
        "ratequeue.priority": request.fields["priority"],
        "ratequeue.load": load,
    }
    if request.lane != DEFAULT_LANE:
        attributes["ratequeue.lane"] = request.lane
    rejection: Optional[RateQueueError] = None
    with tracer.start_as_current_span("ratequeue.acquire", attributes=attributes) as span:

        def granted(lease: LeaseView, degraded: bool) -> None:
            span.set_attribute("ratequeue.resource", lease.resource)
            span.set_attribute("ratequeue.lease_id", lease.id)
            span.set_attribute("ratequeue.waited_s", lease.waited)
            span.set_attribute("ratequeue.degraded", degraded)

        try:
            yield granted
        except (Rejected, QueueFull, WaitTimeout) as error:
            # Raised after the span ends, so that the span is not marked as failed.
            span.set_attribute("ratequeue.refused", error.code or "degraded")
            rejection = error
    if rejection is not None:
        raise rejection
