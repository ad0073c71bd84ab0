"""Background releases of fast leases.

A release is always committed, so waiting for it would cost the time that a fast grant saves. Each Raft group has at most one
sender, which starts with the first release. Releases that arrive while its request is in flight form its next batch.
"""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import TYPE_CHECKING, Optional

from .._core import wire
from .._core.effects import Flow
from .._core.flows import Release
from .._core.log import log
from .._core.outbox import OUTBOX

if TYPE_CHECKING:
    from .runner import Runner

PENDING_MAX = 2 * wire.BATCH_ITEMS_MAX
"""Number of unfinished releases of a runner. Beyond it, callers wait for their own releases."""
LAG_MAX = 1.0
"""Age in seconds of a group's oldest unfinished release, beyond which callers also wait."""
SENDERS_MAX = 8
"""Number of concurrent senders. Each takes a connection, and in the blocking client a thread."""


class _Sender:
    def __init__(self, subject: str) -> None:
        self.subject = subject
        self.pending: dict[Release, float] = {}
        """The time at which each release was added. It stays here while in flight, so that an interrupted flow can restart."""


class BackgroundReleases:
    """The unfinished background releases of one runner. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._senders: set[_Sender] = set()
        self._by_subject: dict[str, _Sender] = {}

    def __len__(self) -> int:
        with self._lock:
            return sum(len(sender.pending) for sender in self._senders)

    def add(self, runner: Runner, release: Release) -> bool:
        """Takes over a release. Returns False if the caller must send it, because too many are unfinished."""
        subject, now = wire.lease_subject(release.lease.id), runner.core.clock()
        with self._lock:
            running = self._by_subject.get(subject)
            oldest = next(iter(running.pending.values()), now) if running else now
            if len(self) >= PENDING_MAX or now - oldest > LAG_MAX:
                return False
            # Observed limits get stale, so they do not wait for the request in flight.
            if running is not None and not release.feedback.observed:
                running.pending[release] = now
                return True
            if len(self._senders) >= SENDERS_MAX:
                return False

            sender = _Sender(subject)
            sender.pending[release] = now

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
            log.warning("the client stopped before %d fast leases were released; they will expire", count)

    def _send(self, runner: Runner, sender: _Sender) -> Flow[None]:
        try:
            while batch := self._next_batch(runner, sender):
                try:
                    yield from runner.core.release_all(batch)
                except Exception:
                    log.exception("%d fast leases could not be released and will expire", len(batch))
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
