"""The in-process limiter behind ``on_unavailable=local(fraction)``.

Each process enforces its own share of the limits, so ``fraction`` should be 1 / (number of processes). A rate admits at most
``quota * fraction`` in any window. That includes a calendar period, and a token bucket, which also keeps its share of ``burst``.
The settings of lanes do not apply.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any, Optional, Union

from ..errors import ConfigurationError
from .log import warn_once
from .resource import LimitSettings, open_limits, window_ms
from .wire import LOAD_MAX, Load, is_integer, is_number

DENOMINATOR_MAX = 10**9
POLL_INTERVAL = 0.05
"""Seconds between checks of an exhausted concurrency limit."""
DEBITS_MAX = 65_536
"""Corrections that are kept until the next acquire applies them."""
ROUNDING = 1e-6
"""Seconds of waiting that count as an error of floating-point arithmetic."""
_ALIASES = {"input_tokens": "input", "output_tokens": "output"}


@dataclass(frozen=True)
class Local:
    """The share of the limits that this process may use. Created by :func:`local`."""

    fraction: Fraction
    limits: Optional[Mapping[str, Mapping[str, Any]]] = field(default=None, hash=False)


def local(fraction: Union[float, Fraction], limits: Optional[Mapping[str, LimitSettings]] = None) -> Local:
    """Returns an ``on_unavailable`` value that enforces a fraction (over 0, at most 1) of the limits in this process.

    Use 1 / (number of processes). A float is rounded to the nearest fraction with a denominator of at most 10**9, so ``1 / 49`` of
    49 is 1. ``limits``, in the form of :meth:`ratequeue.Resources.put`, apply until the server's are known, which lets a process
    start during an outage. If no limits are known, or the load exceeds the share of one, the acquire fails as with ``"deny"``.
    A limit of a preset without quotas has its last known pace as its quota.
    """
    if not is_number(fraction) or not 0 < fraction <= 1:
        raise ConfigurationError(f"local: the fraction is {fraction!r}: expected a number over 0 and at most 1")
    return Local(Fraction(fraction).limit_denominator(DENOMINATOR_MAX), _checked(limits))


def _checked(limits: Optional[Mapping[str, Any]]) -> Optional[Mapping[str, Mapping[str, Any]]]:
    if limits is None:
        return None
    for name, limit in limits.items() if isinstance(limits, Mapping) and limits else [("", {})]:
        if not _is_supported(limit):
            raise ConfigurationError(
                f"local: limits[{name!r}] is {limit!r}: expected kind and quota, and window_ms or period for a rate"
            )
    return {name: dict(limit) for name, limit in limits.items()}


def _is_supported(limit: Any) -> bool:
    if not isinstance(limit, Mapping) or not is_integer(limit.get("quota"), 0, LOAD_MAX):
        return False
    return limit.get("kind") == "concurrency" or (limit.get("kind") == "rate" and window_ms(limit) is not None)


def enforced(
    resource: str, view: Mapping[str, Any], stats: Mapping[str, Any], given: Optional[Mapping[str, Mapping[str, Any]]]
) -> Optional[Mapping[str, Mapping[str, Any]]]:
    """Returns the limits to enforce from a resource, its stats and the user's limits. Any of them may be empty.

    A share of an open quota would limit nothing, so its last known pace stands in, or else the user's limit of that name.
    """
    limits = dict(_supported(resource, view.get("limits", {})))
    unknown = [name for name in open_limits(view) if name in limits]
    for name in unknown:
        pace = stats.get("limits", {}).get(name, {}).get("pace")
        if is_integer(pace, 1, LOAD_MAX):
            limits[name] = {**limits[name], "quota": pace}
        elif given and name in given:
            limits[name] = given[name]
        else:
            del limits[name]
    if unknown and not any(limit["kind"] == "rate" for limit in limits.values()):
        return given and {**limits, **given}
    return limits or given


def _supported(resource: str, limits: Mapping[str, Any]) -> Mapping[str, Mapping[str, Any]]:
    """Returns the limits that can be enforced locally. A newer server may have kinds that this client does not know."""
    for name, limit in limits.items():
        if not _is_supported(limit):
            warn_once(("kind", resource, name), "local() ignores limit %s of %s, whose kind is unknown", name, resource)
    return {name: limit for name, limit in limits.items() if _is_supported(limit)}


def cost(limit: Mapping[str, Any], load: Load) -> int:
    """Returns the cost of a load for a limit, as the server computes it."""
    kind = limit.get("cost") or ("one" if limit["kind"] == "concurrency" else "load")
    if kind == "one":
        return 1
    if kind == "load":
        return load if isinstance(load, int) else sum(load.values())
    return 0 if isinstance(load, int) else load.get(kind, load.get(_ALIASES.get(kind, kind), 0))


class _Bucket:
    """The pacing of a token bucket, represented by the units that have not drained yet."""

    def __init__(self) -> None:
        self._backlog = 0.0
        self._at = 0.0

    def wait(self, amount: int, burst: int, per_second: float, now: float) -> float:
        """An amount above the burst needs a full bucket, and leaves it in debt."""
        self.charge(0, per_second, now)
        wait = (self._backlog + min(amount, burst) - burst) / per_second
        return wait if wait > ROUNDING else 0.0

    def charge(self, amount: int, per_second: float, now: float) -> None:
        self._backlog = max(0.0, self._backlog - max(0.0, now - self._at) * per_second) + amount
        self._at = max(self._at, now)

    def cap(self, backlog: int) -> None:
        self._backlog = min(self._backlog, backlog)


class _Limit:
    def __init__(self, view: Mapping[str, Any], fraction: Fraction) -> None:
        self.view = view
        self._bucket = _Bucket()
        self.resize(view, fraction)
        self.used = 0
        self._charges: deque[tuple[float, int]] = deque()

    def resize(self, view: Mapping[str, Any], fraction: Fraction) -> None:
        self.view = view
        self.window = (window_ms(view) or 0) / 1000
        self.quota = math.floor(int(view["quota"]) * fraction)
        self.capacity = self.quota
        self.burst = 0
        """0 unless the limit is a token bucket."""
        is_bucket = self.is_rate and view.get("algorithm") == "token_bucket"
        if is_bucket and self.quota and self.window and is_integer(view.get("burst"), 1, LOAD_MAX):
            self.burst = max(1, math.floor(int(view["burst"]) * fraction))
            # A load that the server would grant is not too large merely because the burst is shared.
            self.capacity = self.quota if view.get("overdraft") else min(self.quota, int(view["burst"]))

    @property
    def is_rate(self) -> bool:
        return bool(self.view["kind"] == "rate")

    def wait(self, amount: int, now: float) -> float:
        """Returns the seconds until an amount may fit: 0 if it fits now, and infinity if it never will."""
        if amount > self.capacity:
            return float("inf")
        paced = self._bucket.wait(amount, self.burst, self.quota / self.window, now) if self.burst and amount else 0.0
        return max(paced, self._wait_for_window(amount, now))

    def _wait_for_window(self, amount: int, now: float) -> float:
        while self._charges and self._charges[0][0] <= now - self.window:
            self.used -= self._charges.popleft()[1]
        if self.used + amount <= self.quota:
            return 0.0
        return self._charges[0][0] + self.window - now if self.is_rate else POLL_INTERVAL

    def charge(self, amount: int, now: float) -> None:
        self.used += amount
        if self.is_rate and amount:
            self._charges.append((now, amount))
        if self.burst:
            self._bucket.charge(amount, self.quota / self.window, now)
            self._bucket.cap(self.burst + self.quota)

    def free(self, amount: int) -> None:
        if not self.is_rate:
            self.used -= amount


Charged = list[tuple[_Limit, int]]
"""The amount that an acquire charged to each limit."""


class LocalLimiter:
    """The local share of the limits of one resource. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._limits: dict[str, _Limit] = {}
        self._freed: deque[Charged] = deque()
        self._debits: deque[Charged] = deque(maxlen=DEBITS_MAX)

    def resize(self, limits: Mapping[str, Mapping[str, Any]], fraction: Fraction) -> None:
        """Applies new limits. A limit with the same name and kind keeps its usage."""
        with self._lock:
            before, self._limits = self._limits, {}
            for name, view in limits.items():
                limit = before.get(name)
                if limit is None or limit.view["kind"] != view["kind"]:
                    limit = _Limit(view, fraction)
                limit.resize(view, fraction)
                self._limits[name] = limit

    def can_grant(self, load: Load) -> bool:
        """Returns False if a load exceeds the share of a limit."""
        with self._lock:
            return all(cost(limit.view, load) <= limit.capacity for limit in self._limits.values())

    def acquire(self, load: Load, now: float) -> tuple[float, Charged]:
        """Charges all limits and returns 0, or charges none and returns the seconds to wait before a retry."""
        with self._lock:
            while self._freed:
                for limit, amount in self._freed.popleft():
                    limit.free(amount)
            while self._debits:
                for limit, amount in self._debits.popleft():
                    limit.charge(amount, now)
            costs = [(limit, cost(limit.view, load)) for limit in self._limits.values()]
            wait = max(limit.wait(amount, now) for limit, amount in costs)
            if wait > 0:
                return wait, []
            for limit, amount in costs:
                limit.charge(amount, now)
            return 0.0, costs

    def debit(self, charged: Charged, used: Load) -> None:
        """Charges the rate limits with the usage above a charge, from the next acquire on. Lock-free, like a release."""
        rates = [(limit, amount) for limit, amount in charged if limit.is_rate and limit.view.get("true_up") != "none"]
        excess = [(limit, cost(limit.view, used) - amount) for limit, amount in rates]
        self._debits.append([(limit, amount) for limit, amount in excess if amount > 0])

    def release(self, charged: Charged) -> None:
        """Releases a charge, even if the limits have changed since.

        Lock-free, because a lease may be finalized while this thread holds the lock.
        """
        self._freed.append(charged)
