"""The package's logger, and warnings that are logged only once."""

from __future__ import annotations

import logging
import time
from collections.abc import Hashable

log = logging.getLogger("ratequeue")

WARNINGS_MAX = 1024
"""Keys that are retained for each message. Further ones are logged at debug level, so that they cannot flood the log."""
RESET_AFTER = 3600.0
"""Seconds after its first warning at which a message with too many keys starts over."""

_warned: dict[str, tuple[float, dict[Hashable, object]]] = {}
"""The time of the first warning and the keys, by message."""


def warn_once(key: Hashable, message: str, *args: object) -> None:
    """Logs a warning, unless this process has already logged it with the same key. ``message`` must be a constant."""
    token, now = object(), time.monotonic()
    # setdefault is atomic, so no lock is needed, and none can be inherited locked through fork.
    since, keys = _warned.setdefault(message, (now, {}))
    if len(keys) >= WARNINGS_MAX and now - since >= RESET_AFTER:
        keys = {}
        _warned[message] = now, keys
    first = len(keys) < WARNINGS_MAX and keys.setdefault(key, token) is token
    log.log(logging.WARNING if first else logging.DEBUG, message, *args)
