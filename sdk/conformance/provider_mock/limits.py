"""The algorithms that enforce a quota. Times are seconds since the account's first request."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque


class Limit(ABC):
    def __init__(self, quota: int, window_s: float, other: float) -> None:
        self.quota = quota
        self.window_s = window_s
        self._other = other

    @property
    def available(self) -> float:
        """The units per window that a second consumer leaves."""
        return self.quota * (1 - self._other)

    @abstractmethod
    def remaining(self, now: float) -> float:
        """Return the free units, which are negative after an overdraft."""

    @abstractmethod
    def delay(self, units: float, now: float) -> float:
        """Return the seconds until this many units are free."""

    @abstractmethod
    def charge(self, units: int, now: float) -> None:
        """Count units, even if they are not free."""

    def reset(self, now: float) -> float:
        """Return the seconds until the whole quota is free."""
        return self.delay(self.available, now)


class Bucket(Limit):
    """Holds at most the quota, and refills it in one window."""

    def __init__(self, quota: int, window_s: float, other: float) -> None:
        super().__init__(quota, window_s, other)
        self._level = float(quota)
        self._at = 0.0

    def remaining(self, now: float) -> float:
        self._level = min(self.quota, self._level + (now - self._at) * self.available / self.window_s)
        self._at = now
        return self._level

    def delay(self, units: float, now: float) -> float:
        return max(0, units - self.remaining(now)) * self.window_s / self.available

    def charge(self, units: int, now: float) -> None:
        self._level = self.remaining(now) - units

    def reset(self, now: float) -> float:
        # A provider cannot foresee the second consumer, so it reports the time at the full refill rate.
        return (self.quota - self.remaining(now)) * self.window_s / self.quota


class SlidingWindow(Limit):
    """Admits at most the quota in any window."""

    def __init__(self, quota: int, window_s: float, other: float) -> None:
        super().__init__(quota, window_s, other)
        self._charges: deque[tuple[float, int]] = deque()
        """The expiry and the units of each charge."""

    def remaining(self, now: float) -> float:
        while self._charges and self._charges[0][0] <= now:
            self._charges.popleft()
        return self.available - sum(units for _, units in self._charges)

    def delay(self, units: float, now: float) -> float:
        free, until = self.remaining(now), now
        for expiry, charged in self._charges:
            if free >= units:
                break
            free, until = free + charged, expiry
        return until - now if free >= units else self.window_s

    def charge(self, units: int, now: float) -> None:
        self._charges.append((self._expiry(now), units))

    def _expiry(self, now: float) -> float:
        return now + self.window_s


class FixedWindow(SlidingWindow):
    """Admits the quota in each of consecutive windows."""

    def _expiry(self, now: float) -> float:
        return (now // self.window_s + 1) * self.window_s


ALGORITHMS: dict[str, type[Bucket | SlidingWindow]] = {"bucket": Bucket, "window": SlidingWindow, "fixed": FixedWindow}
