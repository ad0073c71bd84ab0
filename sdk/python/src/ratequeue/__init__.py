"""Python client for RateQueue, a distributed rate limiter with a queue.

    import ratequeue

    ratequeue.install({"https://api.openai.com": "openai/{model}"})

    with ratequeue.acquire("partner-api") as lease:
        ...

The asyncio API is in :mod:`ratequeue.aio`. A number for a duration is in seconds.
"""

from __future__ import annotations

import atexit

from . import presets
from ._core.durations import Duration
from ._core.feedback import Observation
from ._core.local import Local, local
from ._core.names import name_part
from ._core.resource import (
    Amount,
    FeedbackSettings,
    InheritingSettings,
    LaneChanges,
    LaneSettings,
    LeaseSettings,
    LimitChanges,
    LimitSettings,
    QueueSettings,
    ResourceChanges,
    ResourceSettings,
)
from ._core.wire import Load
from ._cost import CostDetails
from ._flush import flush
from ._limited import current_lease
from ._release_info import ReleaseInfo
from ._remaining import LimitStatus
from ._runtime.signals import exit_on_signals
from ._sync.client import Client, Resources, Templates
from ._sync.functions import acquire, limited, try_acquire
from ._sync.functions import shared as _shared
from ._sync.lease import Acquire, Lease
from ._version import __version__
from ._wrap.clients import wrap, wrap_pool
from ._wrap.context import options
from ._wrap.install import Installation, install
from .errors import (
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
    "Amount",
    "AuthError",
    "Client",
    "ConfigurationError",
    "Conflict",
    "CostDetails",
    "Duration",
    "FeedbackSettings",
    "IncompleteReport",
    "InheritingSettings",
    "Installation",
    "LaneChanges",
    "LaneSettings",
    "Lease",
    "LeaseLost",
    "LeaseSettings",
    "LimitChanges",
    "LimitSettings",
    "LimitStatus",
    "Load",
    "LoadTooLarge",
    "Local",
    "NotFound",
    "Observation",
    "Paused",
    "QueueFull",
    "QueueSettings",
    "RateQueueError",
    "Rejected",
    "ReleaseInfo",
    "ResourceChanges",
    "ResourceSettings",
    "Resources",
    "Templates",
    "Unavailable",
    "WaitTimeout",
    "__version__",
    "acquire",
    "current_lease",
    "exit_on_signals",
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


@atexit.register
def _close_shared_clients() -> None:
    for client in _shared.clear():
        client.close()
