"""RateQueue for asyncio.

    import ratequeue.aio as rq

    async with rq.acquire("partner-api") as lease:
        ...

Arguments, results and errors are those of :mod:`ratequeue`. trio is not supported.

An :class:`AsyncClient` can be used in several event loops, sequentially or in different threads. Each loop has its own
connections. They are closed by :meth:`AsyncClient.aclose`, or when the loop shuts down its async generators, as
``asyncio.run`` does.
"""

from __future__ import annotations

import asyncio

from .. import _flush, presets
from .._async.client import AsyncClient, Resources, Templates
from .._async.functions import acquire, limited, try_acquire
from .._async.lease import Acquire, Lease
from .._core.durations import Duration
from .._core.feedback import Observation
from .._core.local import Local, local
from .._core.names import name_part
from .._core.wire import Load
from .._cost import CostDetails
from .._limited import current_lease
from .._release_info import ReleaseInfo
from .._remaining import LimitStatus
from .._wrap.clients import wrap, wrap_pool
from .._wrap.context import options
from .._wrap.install import Installation, install
from ..errors import (
    AuthError,
    ConfigurationError,
    Conflict,
    IncompleteReport,
    LeaseLost,
    LoadTooLarge,
    NotFound,
    Paused,
    QueueFull,
    RateQueueError,
    Rejected,
    Unavailable,
    WaitTimeout,
)

__all__ = [
    "Acquire",
    "AsyncClient",
    "AuthError",
    "ConfigurationError",
    "Conflict",
    "CostDetails",
    "IncompleteReport",
    "Installation",
    "Lease",
    "LeaseLost",
    "LimitStatus",
    "Load",
    "LoadTooLarge",
    "Local",
    "NotFound",
    "Observation",
    "Paused",
    "QueueFull",
    "RateQueueError",
    "Rejected",
    "ReleaseInfo",
    "Resources",
    "Templates",
    "Unavailable",
    "WaitTimeout",
    "acquire",
    "current_lease",
    "flush",
    "install",
    "limited",
    "local",
    "name_part",
    "options",
    "presets",
    "try_acquire",
    "wrap",
    "wrap_pool",
]


async def flush(timeout: Duration = _flush.TIMEOUT) -> bool:
    """Waits for the pending releases of all clients of this process. See :func:`ratequeue.flush`."""
    waiting = _flush.Flush(timeout)
    for seconds in waiting.pauses():
        await asyncio.sleep(seconds)
    return waiting.is_done
