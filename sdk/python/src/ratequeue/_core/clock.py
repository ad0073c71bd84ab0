"""The clock for lease deadlines."""

from __future__ import annotations

import functools
import sys
import time
from typing import Any, Callable


def including_sleep(source: Any, platform: str) -> Callable[[], float]:
    """Returns a monotonic clock that keeps running while the machine is suspended, as the server's does.

    That is ``CLOCK_BOOTTIME`` on Linux and ``CLOCK_MONOTONIC`` on macOS, where ``time.monotonic`` stops during sleep.
    Other systems have only ``time.monotonic``.
    """
    if hasattr(source, "CLOCK_BOOTTIME"):
        return functools.partial(source.clock_gettime, source.CLOCK_BOOTTIME)
    if platform == "darwin" and hasattr(source, "CLOCK_MONOTONIC"):
        return functools.partial(source.clock_gettime, source.CLOCK_MONOTONIC)
    monotonic: Callable[[], float] = source.monotonic
    return monotonic


now = including_sleep(time, sys.platform)
"""Returns monotonic seconds since an arbitrary origin."""
