"""The retries of an acquire that only the earmarks of running requests keep out of a budget.

The server's queue never waits for a budget, so the client does. Its pauses grow with the time that it has waited.
"""

from __future__ import annotations

import random
from typing import Optional

from ..errors import Rejected, WaitTimeout
from . import responses
from .durations import Duration, seconds
from .effects import Flow, Sleep
from .flows.waiting import WAIT_MAX_DEFAULT

PAUSE_MIN = 0.1
PAUSE_MAX = 5.0
PAUSE_SHARE = 1 / 4
"""The longest pause, as a fraction of the time waited so far."""


def pause(rejection: Rejected, timeout: Optional[Duration], waited: float) -> Flow[None]:
    """Waits until the next acquire is due. Raises if the rejection has another cause, or the call is over."""
    total = _total(timeout)
    if not responses.is_earmarked(rejection.violated) or total <= 0:
        raise rejection
    if waited >= total:
        raise _timed_out(rejection, total) from rejection
    longest = min(max(waited * PAUSE_SHARE, rejection.retry_after or PAUSE_MIN), PAUSE_MAX)
    yield Sleep(min(random.uniform(0.5, 1) * longest, total - waited))


def time_left(timeout: Optional[Duration], waited: float) -> float:
    """Returns the timeout of the next acquire. It is above 0, which would mean a call that does not wait."""
    return max(_total(timeout) - waited, 0.001)


def _total(timeout: Optional[Duration]) -> float:
    return WAIT_MAX_DEFAULT if timeout is None else float(seconds(timeout))


def _timed_out(rejection: Rejected, total: float) -> WaitTimeout:
    error = WaitTimeout(
        f"after {total:g} s, the rest of the budget {rejection.budget} is still earmarked for requests that are running. "
        "Use a longer timeout or a lower output maximum, or raise the budget.",
        retry_after=rejection.retry_after,
        violated=rejection.violated,
        code="wait-timeout",
        status=rejection.status,
    )
    error.budget, error._ratelimit = rejection.budget, rejection._ratelimit
    return error
