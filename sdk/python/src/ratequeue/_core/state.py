"""The state that the flows of one client share, and the sending of a request, on which they all build."""

from __future__ import annotations

import threading
import weakref
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar

from ..errors import RateQueueError, Unavailable
from . import off, responses, retry
from .clock import now
from .deferred import DeferredCleanups
from .effects import Flow
from .limits import RESOURCES_MAX, LimitsCache
from .local import Local, LocalLimiter, enforced
from .log import warn_once
from .lru import LruMap
from .nodes import Nodes
from .outage import Call
from .placements import Placements
from .settings import Settings
from .wire import AcquireRequest, Request, Response

if TYPE_CHECKING:
    from .flows.grants import Attempt

DOWN_FOR = 5.0
"""Seconds after a failed acquire in which ``on_unavailable`` applies at once to its resource, or to all if no node responds."""

T = TypeVar("T")


class Core:
    """The state that all requests of one client share. Thread-safe."""

    def __init__(self, settings: Settings, clock: Callable[[], float] = now) -> None:
        self.settings = settings
        self.nodes = Nodes(settings.urls)
        self.clock = clock
        self.deferred = DeferredCleanups(clock, settings.retry_timeout)
        self.abandoning: weakref.WeakSet[Attempt] = weakref.WeakSet()
        """The failed acquires whose cleanup is neither deferred nor in the outbox yet."""
        self.known = LimitsCache(clock)
        self.placements = Placements()
        self.stats = LimitsCache(clock)
        """The stats of resources with open quotas, whose pace ``local()`` needs."""
        self._learned: LruMap[Any] = LruMap(RESOURCES_MAX)
        self.batch_disabled_until: dict[tuple[str, str], float] = {}
        """Batch routes that were found to be unsupported, by node URL and path."""
        self._down_until: LruMap[float] = LruMap(RESOURCES_MAX)
        self._last_down_until = float("-inf")
        self._limiters: LruMap[LocalLimiter] = LruMap(RESOURCES_MAX)
        self._lock = threading.Lock()

    def after_fork(self) -> None:
        """Replaces the locks in a child process, where one that was held during the fork would never be released."""
        self._lock = threading.Lock()
        self._limiters.clear()
        self.known.after_fork()
        self.placements.after_fork()
        self.stats.after_fork()
        self.nodes = Nodes(self.settings.urls)
        self.deferred = DeferredCleanups(self.clock, self.settings.retry_timeout)
        self.abandoning = weakref.WeakSet()

    def send(
        self,
        request: Request,
        budget: Optional[float] = None,
        until: float = float("inf"),
        attempts: int = 2,
        began: Optional[float] = None,
        first: Optional[retry.FirstAttempt] = None,
        call: Optional[Call] = None,
    ) -> Flow[Response]:
        """Sends a request with retries, and once more if it was denied and the API key file has changed."""
        if self.settings.is_off:
            return off.respond(request, self.clock())
        budget = self.settings.retry_timeout if budget is None else budget
        key = self.settings.api_key.value if first is None else first.api_key
        try:
            response = yield from retry.send(
                self.nodes, request, budget, self.clock, until, attempts, began, first, call
            )
        except RateQueueError as denied:
            if denied.status not in (401, 403) or not self.settings.api_key.replaced(key):
                raise
            try:
                response = yield from retry.send(self.nodes, request, budget, self.clock, until, attempts, call=call)
            except RateQueueError as error:
                if denied._outcome_unknown:
                    error._outcome_unknown = True
                    if isinstance(error, Unavailable) and error.no_effect:
                        error.no_effect, error.code = False, None
                raise

        for warning in responses.warnings(response):
            log_warning(request.subject, warning)
        return response

    def learned(self, resource: str, make: Callable[[], T]) -> T:
        """Returns the object in which wrapped clients collect what they learn about a resource."""
        with self._lock:
            found: T = self._learned.get(resource) or make()
            self._learned.store(resource, found)
        return found

    def wait_max(self, resource: str, request: AcquireRequest, unknown: float) -> float:
        """Returns the seconds for which a resource, as last known, lets a request wait."""
        view = self.known.get(resource) or {}
        wait_ms_max = (view.get("queue") or {}).get("max_wait_ms")
        if request.has_timeout and view.get("uncapped_waits"):
            return float("inf")
        return unknown if wait_ms_max is None else float(wait_ms_max / 1000)

    def down_until(self, resource: str) -> float:
        """Returns the time until which ``on_unavailable`` applies at once to a resource whose acquire has failed."""
        with self._lock:
            return self._down_until.get(resource, float("-inf"))

    def all_down_until(self) -> float:
        """Returns the time until which ``on_unavailable`` applies at once to all resources, because all nodes have failed."""
        if self.clock() >= self._last_down_until:
            return float("-inf")
        return min(self._last_down_until, self.nodes.all_unreachable_at() + DOWN_FOR)

    def mark_down(self, resource: str) -> bool:
        """Records a failed acquire. Returns True if it begins an outage."""
        with self._lock:
            now = self.clock()
            is_first = now >= max(self._down_until.get(resource, now), self.all_down_until())
            self._last_down_until = now + DOWN_FOR
            self._down_until.store(resource, self._last_down_until)
        return is_first

    def limiter(self, resource: str, choice: Local) -> Optional[LocalLimiter]:
        """Returns the local limiter of a resource, or None if its limits are unknown."""
        limits = enforced(resource, self.known.get(resource) or {}, self.stats.get(resource) or {}, choice.limits)
        if not limits:
            return None
        with self._lock:
            limiter = self._limiters.get(resource) or LocalLimiter()
            self._limiters.store(resource, limiter)
            limiter.resize(limits, choice.fraction)
        return limiter


def log_warning(subject: Optional[str], warning: str) -> None:
    # A capped TTL is reported by every renewal, and by every instance of a template.
    key = warning if warning.startswith("ttl_ms is capped") else (subject, warning)
    warn_once(key, "server warning (%s): %s", subject, warning)
