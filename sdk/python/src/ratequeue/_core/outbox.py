"""The releases of this process that decide a bill, until a node has responded to them.

A release is recorded before its first attempt. If that fails, or its client or event loop ends first, the release becomes *due*,
and :mod:`.._runtime.resender` repeats it. Only atomic dict operations are used, so there is no lock.

A release without a bill is added only after its own retries have failed, and is repeated until its lease expires. Until then it
is only noted, so that ``flush`` can wait for it.
"""

from __future__ import annotations

import contextlib
import logging
import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Callable

from .log import log

if TYPE_CHECKING:
    from .flows.releasing import Release
    from .state import Core

RETRY_FOR = 600.0
"""Seconds for which a release is repeated. The server accepts a report for as long after the lease's expiry."""
DUE_MAX = 10_000


@dataclass
class Entry:
    core: Core
    release: Release
    lane: str
    until: float
    not_before: float = 0.0
    expires: float = math.inf
    """The expiry of the lease, if the release has no bill."""

    def current(self) -> Release:
        """Returns the release without what has gone stale: observed limits, and the part of a delay that has passed."""
        feedback, age_ms = self.release.feedback, int(1000 * (self.core.clock() + RETRY_FOR - self.until))
        delay_ms = feedback.retry_after_ms and max(1, feedback.retry_after_ms - age_ms)
        return replace(self.release, feedback=replace(feedback, observed={}, retry_after_ms=delay_ms))


class Outbox:
    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        """All unanswered releases, by lease id."""
        self.due: dict[str, Entry] = {}
        self.unbilled: dict[str, Entry] = {}
        """The unanswered releases without a bill that their client is still sending."""
        self.on_due: Callable[[], None] = lambda: None

    def add(self, core: Core, release: Release, lane: str) -> None:
        self.entries[release.lease.id] = Entry(core, release, lane, core.clock() + RETRY_FOR)

    def note(self, core: Core, release: Release, expires: float) -> None:
        """Records a release without a bill. One that is never answered stays until newer ones displace it."""
        self.unbilled[release.lease.id] = Entry(core, release, "", math.inf, expires=expires)
        if len(self.unbilled) > DUE_MAX:
            with contextlib.suppress(RuntimeError, StopIteration):  # Another thread has changed the dict.
                self.unbilled.pop(next(iter(self.unbilled)), None)

    def is_pending(self, lease_id: str) -> bool:
        """Returns True if a release is unanswered, and still matters."""
        entry = self.unbilled.get(lease_id) or self.entries.get(lease_id)
        return entry is not None and entry.core.clock() < entry.expires

    def take_over(self, lease_id: str) -> None:
        """Makes a release due, although its client may still be sending it. A second release is harmless."""
        if not self.retry(lease_id) and (entry := self.unbilled.get(lease_id)) is not None:
            self.retry_until(entry.core, entry.release, entry.expires)

    def remove(self, lease_id: str) -> None:
        self.unbilled.pop(lease_id, None)
        self.entries.pop(lease_id, None)
        self.due.pop(lease_id, None)

    def retry(self, lease_id: str, delay: float = 0.0) -> bool:
        """Makes a release due. Returns False if it is not in the outbox."""
        entry = self.entries.get(lease_id)
        if entry is None:
            return False
        if len(self.due) >= DUE_MAX and lease_id not in self.due:
            return self.lose(lease_id, f"{DUE_MAX} other reports are waiting for the cluster")
        entry.not_before = max(entry.not_before, entry.core.clock() + delay)
        self.due[lease_id] = entry
        self.on_due()
        return True

    def retry_until(self, core: Core, release: Release, expires: float) -> None:
        """Repeats a release without a bill. Half of the room is left to those with one."""
        if core.clock() < expires and len(self.due) < DUE_MAX // 2:
            self.entries[release.lease.id] = Entry(core, release, "", core.clock() + RETRY_FOR, expires=expires)
            self.retry(release.lease.id)
        self.unbilled.pop(release.lease.id, None)

    def retry_all(self, core: Core) -> None:
        for lease_id, entry in self.entries.copy().items():
            if entry.core is core:
                self.retry(lease_id)

    def lose(self, lease_id: str, reason: object) -> bool:
        """Drops a release, and logs what is needed to correct the invoice. Returns False if it is not in the outbox."""
        self.unbilled.pop(lease_id, None)
        self.due.pop(lease_id, None)
        entry = self.entries.pop(lease_id, None)
        if entry is None:
            return False
        lease, report = entry.release.lease, entry.release.feedback.fields()
        message = (
            "lease %s could not be released, so its report may be lost (resource %s, lane %s, spend %s, report %s): %s"
        )
        level = logging.WARNING if lease.is_billed else logging.DEBUG
        log.log(level, message, lease_id, lease.resource, entry.lane, lease.spend, report, reason)
        lease.settle({})
        return True


OUTBOX = Outbox()
