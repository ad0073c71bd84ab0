"""RateQueue: a distributed rate limiter with a queue.

    import ratequeue

    with ratequeue.acquire("openai-eu", load=2000) as lease:
        response = openai_client.chat.completions.create(...)
        lease.report_from(response)

The same for asyncio is in :mod:`ratequeue.aio`. Times are in seconds everywhere.
"""

from __future__ import annotations

import atexit

from . import presets
from ._core.local import Local, local
from ._core.resource import (
    FeedbackSettings,
    LeaseSettings,
    LimitChanges,
    LimitSettings,
    QueueSettings,
    ResourceChanges,
    ResourceSettings,
)
from ._core.wire import Load
from ._limited import current_lease
from ._runtime.signals import exit_on_signals
from ._sync.client import Client, Resources
from ._sync.functions import acquire, limited, try_acquire
from ._sync.functions import shared as _shared
from ._sync.lease import Acquire, Lease
from ._version import __version__
from ._wrap.clients import wrap
from ._wrap.context import options
from .errors import (
    AuthError,
    ConfigurationError,
    Conflict,
    LeaseLost,
    LoadTooLarge,
    NotFound,
    QueueFull,
    RateQueueError,
    Rejected,
    Unavailable,
    WaitTimeout,
)

__all__ = [
    "Acquire",
    "AuthError",
    "Client",
    "ConfigurationError",
    "Conflict",
    "FeedbackSettings",
    "Lease",
    "LeaseLost",
    "LeaseSettings",
    "LimitChanges",
    "LimitSettings",
    "Load",
    "LoadTooLarge",
    "Local",
    "NotFound",
    "QueueFull",
    "QueueSettings",
    "RateQueueError",
    "Rejected",
    "ResourceChanges",
    "ResourceSettings",
    "Resources",
    "Unavailable",
    "WaitTimeout",
    "__version__",
    "acquire",
    "current_lease",
    "exit_on_signals",
    "limited",
    "local",
    "options",
    "presets",
    "try_acquire",
    "wrap",
]


@atexit.register
def _close_shared_clients() -> None:
    for client in _shared.clear():
        client.close()
