"""Host name lookups for asyncio connections.

``loop.getaddrinfo`` waits for a thread of the loop's executor. An application that keeps those busy, as with
``asyncio.to_thread``, would make every connection time out and a healthy node look unavailable. So lookups have their own
threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import socket
import time
from concurrent.futures import Future
from typing import Any, Optional

from .timers import in_thread

SHARED_FOR = 1.0
"""Seconds for which new connections join an unfinished lookup. An older one may be waiting for a lost packet."""

Address = tuple[int, Any]
"""An address family and a socket address."""


class Resolver:
    """Finds the addresses of one node for one event loop."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._lookup: Optional[Future[list[Address]]] = None
        self._began = -math.inf

    async def addresses(self) -> list[Address]:
        """Returns the addresses with their families alternating."""
        for family in (socket.AF_INET, socket.AF_INET6):
            with contextlib.suppress(OSError):
                socket.inet_pton(family, self._host)
                return [(family, (self._host, self._port))]
        if self._lookup is None or self._lookup.done() or time.monotonic() > self._began + SHARED_FOR:
            self._lookup, self._began = self._start(), time.monotonic()
        found = await asyncio.wrap_future(self._lookup)
        return found.copy()

    def _start(self) -> Future[list[Address]]:
        lookup: Future[list[Address]] = Future()
        # A running future cannot be cancelled, so a connection that gives up does not fail the others.
        lookup.set_running_or_notify_cancel()

        def run() -> None:
            try:
                lookup.set_result(self._look_up())
            except Exception as error:
                lookup.set_exception(error)

        in_thread(run)
        return lookup

    def _look_up(self) -> list[Address]:
        by_family: dict[int, list[Address]] = {}
        for family, _, _, _, address in socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM):
            by_family.setdefault(family, []).append((family, address))
        return [address for rank in itertools.zip_longest(*by_family.values()) for address in rank if address]
