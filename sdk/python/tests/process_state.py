"""The state that the package keeps for the whole process, which a test must not pass on to the next."""

from __future__ import annotations

import gc
import threading
from typing import NoReturn

import pytest
from waiting import eventually

import ratequeue
from ratequeue import _limited
from ratequeue._async import functions
from ratequeue._core import log
from ratequeue._core.outbox import OUTBOX
from ratequeue._runtime.runner import all_runners
from ratequeue._runtime.threads import ThreadRunner
from ratequeue._wrap import proxies, routes
from ratequeue._wrap.install import Installation

SURVIVORS_MAX = 5000


def reset() -> None:
    """Restores the state of a new process. Anything that a test left open warns here, under that test's filters."""
    Installation(routes.table).uninstall()
    ratequeue._close_shared_clients()
    functions.shared.clear()
    _limited._current.set(None)
    proxies._origins.clear()
    _stop_background_requests()
    gc.collect()
    # The collection may have started the release of a dropped lease, whose thread holds the connections of its client.
    if _background_threads():
        _stop_background_requests()
        gc.collect()
    log._warned.clear()
    # The SDKs import their parts on first use. Every later collection would visit those objects again.
    if len(gc.get_objects()) > SURVIVORS_MAX:
        gc.freeze()


def _background_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name in ("ratequeue-beat", "ratequeue-reports")]


def _stop_background_requests() -> None:
    """Ends the retries that outlive their client. They would open sockets and log warnings during later tests."""

    def fail(*_: object) -> NoReturn:
        raise RuntimeError("the test has ended")

    def have_ended() -> bool:
        threads = _background_threads()
        OUTBOX.entries.clear()
        OUTBOX.due.clear()
        OUTBOX.unbilled.clear()
        return not threads

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ThreadRunner, "_exchange", fail)
        eventually("the background requests end", have_ended, 30)
    # A flush would wait for the cleanups that those threads have left, if their client is still referenced.
    for runner in all_runners():
        runner.core.deferred.give_up("the test has ended")
