"""Background releases: of fast leases, and with ``background_release`` of all leases.

A release is always committed, so waiting for it would cost the time that a fast grant saves, or double that of a distant call.
A Raft group's sender starts with its first release. Releases that arrive while its request is in flight form its next batch.

Some releases start a further sender instead, if one is free. Observed limits would get stale during that wait, and the slot of a
committed lease would stay idle for up to a round trip.

A release that frees no slot and has no observed limits delays no request. On a busy resource it goes to a second sender
of its group, which sends a batch every ``BATCH_INTERVAL``.
"""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Collection
from typing import TYPE_CHECKING, Optional

from .._core import wire
from .._core.effects import Flow, Sleep
from .._core.flows import releasing, resources
from .._core.flows.releasing import Release
from .._core.limits import FRESH_FOR, RESOURCES_MAX
from .._core.log import log
from .._core.lru import LruMap
from .._core.outbox import OUTBOX

if TYPE_CHECKING:
    from .runner import Runner

PENDING_MAX = 2 * wire.BATCH_ITEMS_MAX
"""Number of unfinished releases of a runner. Beyond it, callers wait for their own releases."""
LAG_MAX = 1.0
"""Time in seconds for which a group's batch may be in flight. Beyond it, callers also wait."""
SENDERS_MAX = 8
"""Number of senders beyond which a group starts no further one. Each takes a connection, and in the blocking client a thread."""
RESERVED_SENDERS = 8
"""Additional senders for groups that have none, so that one busy group does not make the callers of the others wait."""
BATCH_INTERVAL = 0.02
BUSY_AFTER = 16
"""Releases of a resource within a second, after which its limits are read to see whether it has slots."""


class _Traffic:
    """The recent releases of one resource."""

    def __init__(self) -> None:
        self._count = 0
        self._since = self._read_at = float("-inf")
        self._rates: set[str] = set()

    def may_wait(self, runner: Runner, release: Release, now: float) -> bool:
        """Counts a release. Returns True if it is known to free no slot."""
        lease, self._count = release.lease, self._count + 1
        if self._count == BUSY_AFTER:
            is_busy, self._count, self._since = now - self._since < 1, 0, now
            if is_busy and now - self._read_at > FRESH_FOR:
                self._read_at = now
                with contextlib.suppress(RuntimeError):
                    runner.in_background(functools.partial(resources.read_quietly, runner.core, lease.resource))
            limits = (runner.core.known.get(lease.resource) or {}).get("limits", {}) if is_busy else {}
            self._rates = {name for name, limit in limits.items() if limit.get("kind") == "rate"}
        is_known = bool(self._rates) and now - self._since < 1
        return is_known and lease.charged.keys() <= self._rates and not (lease.budgets or release.feedback.observed)


class _Sender:
    def __init__(self, subject: tuple[str, bool], now: float) -> None:
        self.subject = subject
        """The Raft group, and whether the releases wait for a batch."""
        self.pending: dict[Release, None] = {}
        """The releases in order. Each stays here while in flight, so that an interrupted flow can restart."""
        self.sent_at = now


class BackgroundReleases:
    """The unfinished background releases of one runner. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._senders: set[_Sender] = set()
        self._by_subject: dict[tuple[str, bool], _Sender] = {}
        self._traffic: LruMap[_Traffic] = LruMap(RESOURCES_MAX)

    def add(self, runner: Runner, release: Release) -> bool:
        """Takes over a release. Returns False if the caller must send it, because too many are unfinished."""
        lease, now = release.lease, runner.core.clock()
        with self._lock:
            if (traffic := self._traffic.get(lease.resource)) is None:
                self._traffic.store(lease.resource, traffic := _Traffic())
            may_wait = traffic.may_wait(runner, release, now)
            subject = (wire.lease_subject(lease.id), may_wait)
            running = self._by_subject.get(subject)
            lag = now - running.sent_at if running else 0.0
            if sum([len(sender.pending) for sender in self._senders]) >= PENDING_MAX or lag > LAG_MAX:
                return False
            is_urgent = release.feedback.observed or not (lease.fast or may_wait)
            if running is not None and (len(self._senders) >= SENDERS_MAX or not is_urgent):
                running.pending[release] = None
                return True
            if len(self._senders) >= SENDERS_MAX + RESERVED_SENDERS:
                return False

            sender = _Sender(subject, now)
            sender.pending[release] = None

            def send() -> Flow[None]:
                return self._send(runner, sender)

            runner.cleanups[sender] = send
            self._senders.add(sender)
            try:
                runner.start_sender(send)
            except RuntimeError:
                self._remove(runner, sender)
                return False
            self._by_subject.setdefault(subject, sender)
        return True

    def give_up(self, runner: Runner) -> None:
        """Drops the unfinished releases when their runner ends, and logs them. Those with a bill remain in the outbox."""
        with self._lock:
            count = sum(not release.lease.is_billed for sender in self._senders for release in sender.pending)
            for sender in list(self._senders):
                self._remove(runner, sender)
        OUTBOX.retry_all(runner.core)
        if count:
            log.warning("the client stopped before %d leases were released; they will expire", count)

    def _send(self, runner: Runner, sender: _Sender) -> Flow[None]:
        try:
            while True:
                is_batching = sender.subject[1] and self._by_subject.get(sender.subject) is sender
                if is_batching and len(sender.pending) < wire.BATCH_ITEMS_MAX // 2:
                    yield Sleep(BATCH_INTERVAL)
                if not (batch := self._next_batch(runner, sender)):
                    return
                try:
                    yield from releasing.release_all(runner.core, batch)
                except Exception:
                    log.exception("%d leases could not be released and will expire", len(batch))
                with self._lock:
                    for release in batch:
                        sender.pending.pop(release, None)
        finally:
            # An interrupted sender takes no more releases. Those that it has remain a cleanup.
            with self._lock:
                self._retire(sender)

    def _next_batch(self, runner: Runner, sender: _Sender) -> Optional[list[Release]]:
        with self._lock:
            if sender.pending:
                sender.sent_at = runner.core.clock()
                return first_batch(sender.pending)
            self._remove(runner, sender)
            return None

    def _retire(self, sender: _Sender) -> None:
        if self._by_subject.get(sender.subject) is sender:
            del self._by_subject[sender.subject]

    def _remove(self, runner: Runner, sender: _Sender) -> None:
        self._retire(sender)
        self._senders.discard(sender)
        sender.pending.clear()
        runner.cleanups.pop(sender, None)


def first_batch(releases: Collection[Release]) -> list[Release]:
    """Returns the first releases that fit one request."""
    if len(releases) == 1:
        return list(releases)
    batch: list[Release] = []
    size = 0
    for release in releases:
        size += len(release.item) + 1
        if batch and (len(batch) == wire.BATCH_ITEMS_MAX or size > wire.BATCH_BYTES_MAX):
            break
        batch.append(release)
    return batch
