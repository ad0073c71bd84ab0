"""A circuit breaker for one deployment of a pool.

A broken deployment is always free, so it would win every acquire. After two failures in a row it is *down*, and requests leave
it out while another deployment can serve them. One request at a time, the *probe*, still includes it: 5 s later, then 10 s after
that probe has failed, and so on up to a minute. Any success brings the deployment back.
"""

from __future__ import annotations

FAILURES_MAX = 2
PROBE_INTERVAL_MIN = 5.0
PROBE_INTERVAL_MAX = 60.0
PROBE_TIMEOUT = 600.0
"""Seconds after which a probe without a result no longer holds back the next one."""


class Health:
    """Not locked: a race costs at most one more probe."""

    def __init__(self) -> None:
        self._failures = 0
        self._interval = 0.0
        self._cancelled_at = float("-inf")
        self._probe_at = 0.0

    @property
    def is_down(self) -> bool:
        return self._failures >= FAILURES_MAX

    def claim_probe(self, now: float) -> bool:
        """Returns True if the caller is the probe. It must then record a result, or call :meth:`cancel_probe`."""
        if not self.is_down or now < self._probe_at:
            return False
        self._probe_at = now + PROBE_TIMEOUT
        return True

    def cancel_probe(self) -> None:
        self._probe_at = 0.0

    def counts_cancellation(self, began: float, now: float) -> bool:
        """Returns False for a request that overlaps with the last one that counted. One deadline may cancel many."""
        if began <= self._cancelled_at:
            return False
        self._cancelled_at = now
        return True

    def record_success(self) -> None:
        self._failures = 0

    def record_failure(self, now: float, is_probe: bool) -> bool:
        """Returns True if this failure has taken the deployment down."""
        self._failures += 1
        went_down = self._failures == FAILURES_MAX
        if went_down or is_probe:
            self._interval = PROBE_INTERVAL_MIN if went_down else min(2 * self._interval, PROBE_INTERVAL_MAX)
            self._probe_at = now + self._interval
        return went_down
