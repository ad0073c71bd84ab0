"""Conversion of termination signals into ``SystemExit``."""

from __future__ import annotations

import signal
import time
from types import FrameType
from typing import Optional

from ..errors import ConfigurationError

NAMES = ("SIGTERM", "SIGHUP")
IGNORE_FOR = 5.0
"""Seconds after a signal during which further signals are ignored."""


def exit_on_signals() -> None:
    """Makes SIGTERM and SIGHUP unwind the process as Ctrl-C does, so that leases and queue positions are released.

    By default these signals kill the process, and a held lease then lasts until its TTL ends. Call this in the main thread at
    startup. Signals that already have a handler or are ignored stay unchanged. gunicorn, uvicorn and Celery install their own,
    and finish their requests. uvicorn then dies of the signal, so await ``ratequeue.aio.flush()`` in its lifespan.

    The first signal raises ``SystemExit(128 + number)`` in the main thread. Further signals within 5 s are ignored, so that
    they do not interrupt the cleanup. Raises :class:`ConfigurationError` outside the main thread.
    """
    for name in NAMES:
        number = getattr(signal, name, None)
        if number is None or signal.getsignal(number) is not signal.SIG_DFL:
            continue
        try:
            signal.signal(number, _exit)
        except ValueError:
            raise ConfigurationError("exit_on_signals must be called in the main thread") from None


_raised_at: list[float] = []


def _exit(number: int, frame: Optional[FrameType]) -> None:
    if _raised_at and time.monotonic() < _raised_at[-1] + IGNORE_FOR:
        return
    # Python discards an exception that is raised in a finalizer, so a later signal must raise again.
    _raised_at[:] = [time.monotonic()]
    raise SystemExit(128 + number)
