"""Clients of priced resources, which keep their own ledger of what they were granted and have released."""

from __future__ import annotations

import itertools
import random
import threading
import time
import uuid
from dataclasses import dataclass
from http.client import HTTPException
from typing import Any

from launcher import Client, Failed, eventually

RESERVED = 100
"""The load of each acquire. A unit costs one millionth, so loads are also spend."""
_TTL_MS = 900_000
_PAUSE_S = 0.1
_RETRY_S = 60.0


@dataclass
class Entry:
    granted_at: float
    token: int
    used: int
    is_released: bool = False
    """True once the release has been acknowledged."""


class Worker:
    """Acquires and releases one resource in a loop, as a tenant of the same name. It retries at the next node."""

    def __init__(self, resource: str, clients: list[Client], seed: int) -> None:
        self.resource = resource
        self.entries: list[Entry] = []
        self.errors: list[str] = []
        self.has_open_acquire = False
        """True if an acquire had no response, and may have been granted."""
        self._clients = itertools.cycle(clients)
        self._client = next(self._clients)
        self._chance = random.Random(f"{seed} {resource}")
        self._is_ending = self._is_abandoned = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self, *, abandon: bool = False) -> None:
        """Ends after the current lease is released, or with `abandon` after the current attempt."""
        self._is_ending, self._is_abandoned = True, abandon
        self._thread.join()

    def progresses(self, grants: int = 5) -> None:
        target = len(self.entries) + grants
        eventually(f"{self.resource} grants", lambda: bool(self.errors) or len(self.entries) >= target)
        if self.errors:
            raise Failed(f"{self.resource}: {self.errors[0]}")

    def released(self) -> int:
        return sum(entry.used for entry in self.entries if entry.is_released)

    def in_flight(self) -> int:
        """Returns the number of leases whose end this client does not know."""
        return self.has_open_acquire + sum(not entry.is_released for entry in self.entries)

    def longest_gap(self, since: float, until: float) -> float:
        times = [since, *(it.granted_at for it in self.entries if since < it.granted_at < until), until]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def _run(self) -> None:
        body = {"load": {"input": RESERVED}, "lane": self.resource, "ttl_ms": _TTL_MS}
        while not self._is_ending:
            self.has_open_acquire = True
            lease = self._post(f"/v1/resources/{self.resource}/acquire", body, str(uuid.uuid4()))
            if lease is None:
                return
            self.has_open_acquire = False
            entry = Entry(time.monotonic(), lease["fencing_token"], self._chance.randint(1, RESERVED))
            self.entries.append(entry)
            if self._post(f"/v1/leases/{lease['id']}/release", {"used": {"input": entry.used}}, None) is None:
                return
            entry.is_released = True
            time.sleep(_PAUSE_S)

    def _post(self, path: str, body: Any, key: str | None) -> Any:
        deadline = time.monotonic() + _RETRY_S
        while not self._is_abandoned:
            try:
                status, response = self._client.request("POST", path, body, key)
            except (OSError, HTTPException) as error:
                status, response = 0, repr(error)
            if status == 200:
                return response
            if status not in (0, 503) or time.monotonic() > deadline:
                self.errors.append(f"POST {path} returned {status}: {response}")
                return None
            self._client = next(self._clients)
            time.sleep(_PAUSE_S)
        return None
