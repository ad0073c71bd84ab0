"""Waiting for a condition."""

from __future__ import annotations

import time
from typing import Callable

from virtual_clock import IS_VIRTUAL

DEADLINE = 10.0 if IS_VIRTUAL else 25.0
"""Seconds to wait. After 30 s, the client would release an idle response in any case."""


def eventually(what: str, true: Callable[[], bool], seconds: float = DEADLINE) -> None:
    start = time.monotonic()
    while not true():
        waited = time.monotonic() - start
        assert waited < seconds, what
        time.sleep(max(0.01, waited / 50))
