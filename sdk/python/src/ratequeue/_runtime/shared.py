"""The shared clients behind the module-level functions, and the fork hook for all clients."""

from __future__ import annotations

import os
import threading
import weakref
from collections import OrderedDict
from typing import Any, Callable, Generic, Optional, Protocol, TypeVar

from .._core.environment import variable
from .._core.settings import Urls, split_urls

CLIENTS_MAX = 64
"""Number of shared clients. Beyond it, the least recently used one is evicted."""


class ForkAware(Protocol):
    def _after_fork(self) -> None: ...


C = TypeVar("C")
_fork_aware: weakref.WeakSet[Any] = weakref.WeakSet()


def after_fork(target: ForkAware) -> None:
    """Calls ``target._after_fork`` in every child process, for as long as the target exists."""
    _fork_aware.add(target)


class SharedClients(Generic[C]):
    """One client for each combination of the settings that arguments and the environment give."""

    def __init__(self, make: Callable[..., C]) -> None:
        self._make = make
        self._clients: OrderedDict[tuple[Any, ...], C] = OrderedDict()
        self._lock = threading.Lock()
        after_fork(self)

    def __call__(self, base_url: Urls, api_key: Optional[str]) -> C:
        if base_url is not None and not isinstance(base_url, str):
            base_url = split_urls(base_url)
        else:
            base_url = base_url or variable("RATEQUEUE_URL")
        api_key = api_key or variable("RATEQUEUE_API_KEY")
        ca = variable("RATEQUEUE_CA")
        key = (base_url, api_key, ca, variable("RATEQUEUE_BACKGROUND_RELEASE"))
        with self._lock:
            if key in self._clients:
                self._clients.move_to_end(key)
                return self._clients[key]

        # Outside the lock: the constructor may log, which can switch greenlets under gevent.
        client = self._make(base_url, api_key=api_key, ca=ca)
        with self._lock:
            client = self._clients.setdefault(key, client)
            if len(self._clients) > CLIENTS_MAX:
                self._clients.popitem(last=False)
        return client

    def clear(self) -> list[C]:
        """Removes and returns all clients."""
        with self._lock:
            clients = list(self._clients.values())
            self._clients.clear()
            return clients

    def _after_fork(self) -> None:
        self._lock = threading.Lock()


def _in_child() -> None:
    for target in list(_fork_aware):
        target._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
