"""The package's logger, and warnings that are logged only once."""

from __future__ import annotations

import logging
from collections.abc import Hashable

log = logging.getLogger("ratequeue")

WARNINGS_MAX = 1024
"""Maximum number of distinct warnings. Later ones are logged at debug level, so that they cannot flood the log."""

_warned: dict[Hashable, object] = {}


def warn_once(key: Hashable, message: str, *args: object) -> None:
    """Logs a warning, unless this process has already logged one with the same key."""
    token = object()
    # setdefault is atomic, so no lock is needed, and none can be inherited locked through fork.
    first = len(_warned) < WARNINGS_MAX and _warned.setdefault(key, token) is token
    log.log(logging.WARNING if first else logging.DEBUG, message, *args)
