"""Detects code that the garbage collector runs.

A collection can start at any allocation, also while its thread holds one of the client's locks. It may then close a generator
that holds a lease, which must not be released in that thread.

The callbacks are built-in functions, because Python discards a ``KeyboardInterrupt`` that is raised inside one. Each stores the
collector's ``info``, which is a new object for every call, under the name of the phase: ``start`` or ``stop``.
"""

from __future__ import annotations

import functools
import gc
import sys
import threading
from typing import Any


class _Latest:
    __slots__ = ("start",)


def _thread_local() -> Any:
    """Returns the interpreter's own kind. That of gevent runs Python code, and fails in the collections at exit."""
    monkey = sys.modules.get("gevent.monkey")
    return threading.local() if monkey is None else monkey.get_original("threading", "local")()


_Latest.stop = _Latest.start  # type: ignore[attr-defined]  # Both phases write the same slot.
_latest, _of_thread = _Latest(), _thread_local()
getattr(gc, "callbacks", []).extend(functools.partial(setattr, target) for target in (_latest, _of_thread))


def is_collecting() -> bool:
    """Returns True if the collector's latest event is the start of a collection in this thread."""
    return getattr(_of_thread, "start", False) is getattr(_latest, "start", None)
