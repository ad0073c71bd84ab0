"""Repeats the due releases of the outbox.

One thread serves the whole process, and exists only while releases are due. It has its own connections, because a report must
outlive the client and the event loop that made it.
"""

from __future__ import annotations

import math
import os
import random
import time

from .._core import wire
from .._core.flows import releasing
from .._core.flows.releasing import Release
from .._core.log import log
from .._core.outbox import OUTBOX, RETRY_FOR, Entry
from .._core.state import Core
from ..errors import Unavailable
from . import runner
from .releases import first_batch
from .shared import after_fork
from .threads import ThreadRunner
from .timers import in_thread

INTERVAL = 1.0
"""Mean seconds between two rounds."""
ATTEMPT_FOR = 4.0


class Resender:
    def __init__(self) -> None:
        self._permit = [True]
        """Empty while the thread runs."""
        OUTBOX.on_due = self._start
        runner.senders_at_exit.append(self._send_at_exit)
        after_fork(self)

    def _start(self) -> None:
        runner.clean_up_in_worker(os.getpid())
        try:
            self._permit.pop()
            in_thread(self._run, "ratequeue-reports")
        except IndexError:
            pass
        except RuntimeError:  # The next due release, or the exit, tries again.
            self._permit.append(True)

    def _run(self) -> None:
        while OUTBOX.due:
            time.sleep(INTERVAL * random.uniform(0.5, 1.5))
            _send(OUTBOX.due.copy(), float("inf"))
        self._permit.append(True)
        if OUTBOX.due:
            self._start()

    def _send_at_exit(self, until: float) -> None:
        # Only a bill is worth a delay of the exit.
        _send({key: entry for key, entry in OUTBOX.entries.copy().items() if entry.expires == math.inf}, until)

    def _after_fork(self) -> None:
        OUTBOX.entries, OUTBOX.due, OUTBOX.unbilled, self._permit = {}, {}, {}, [True]


def _send(entries: dict[str, Entry], until: float) -> None:
    """Sends releases until a ``time.monotonic`` deadline. A Raft group that fails is not asked again."""
    groups: dict[tuple[Core, str], list[Release]] = {}
    for lease_id, entry in entries.items():
        if entry.core.clock() > entry.until:
            OUTBOX.lose(lease_id, f"no node has responded for {RETRY_FOR:g} s")
        elif entry.core.clock() > entry.expires:
            OUTBOX.remove(lease_id)
        elif entry.core.clock() >= entry.not_before:
            groups.setdefault((entry.core, wire.lease_subject(lease_id)), []).append(entry.current())

    failed = set()
    for (core, subject), releases in groups.items():
        if (core.nodes.urls, subject) not in failed and not _send_group(core, releases, until):
            failed.add((core.nodes.urls, subject))


def _send_group(core: Core, releases: list[Release], until: float) -> bool:
    blocking = ThreadRunner(core)
    try:
        while batch := first_batch(releases):
            blocking.run_until(releasing.resend(core, batch, ATTEMPT_FOR), until)
            del releases[: len(batch)]
    except Unavailable as error:
        for release in releases:
            OUTBOX.retry(release.lease.id, error.retry_after or 0.0)
    except Exception:
        log.exception("a background request failed")
    finally:
        blocking.close()
    return not releases


RESENDER = Resender()
