"""Shared polls for a large backlog of parked waiters (see :mod:`.polls`).

The server drops a waiter that is silent for 15 s. If each of 10,000 waiters woke up to send its own poll, the process would
do little else. Instead they form groups that fit one batch request. The oldest member of a group polls for all of them, and
wakes only those that are no longer waiting. These poll again for themselves, as all members do if the batch fails, so a group
never decides the outcome of an acquire.
"""

from __future__ import annotations

import random
import threading
from typing import Callable, NamedTuple, Optional

from ..errors import RateQueueError, Unavailable
from . import responses, wire
from .effects import Flow, Park
from .log import log
from .polls import PARK_MAX, Waiter
from .retry import ATTEMPT_TIMEOUT
from .wire import Request, Response

BUDGET = 2 * ATTEMPT_TIMEOUT
"""Seconds for which a batch is retried."""
SLEEP_MAX = 60.0
"""Longest sleep of a member, in case an interrupt prevented its predecessor from waking it."""
DISABLED_FOR = 600.0
"""Seconds before a batch route that was rejected is tried again, in case the gateway allows it by then."""

SendFlow = Callable[[Request, float, float], Flow[Response]]
"""Sends a request with a retry budget and a deadline."""


class Member(NamedTuple):
    lease_id: str
    item: str
    """The acquire as an item of a batch."""


class _Group:
    def __init__(self, subject: str, due: float) -> None:
        self.subject = subject
        self.due = due
        self.members: dict[Waiter, Member] = {}
        self.size = 0


class Backlog:
    """The groups of one runner. They never span event loops, so that a blocked loop stops no other. Thread-safe."""

    def __init__(self, send: SendFlow, clock: Callable[[], float]) -> None:
        self._send = send
        self._clock = clock
        # Reentrant, because the garbage collector may close an abandoned flow while this thread holds the lock.
        self._lock = threading.RLock()
        self._newest: dict[str, _Group] = {}
        """The group that new members join, by Raft group."""
        self._disabled_until = float("-inf")

    @property
    def is_enabled(self) -> bool:
        return self._clock() >= self._disabled_until

    def wait(self, waiter: Waiter, member: Member, until: float) -> Flow[None]:
        """Keeps a waiter's position until it gets a long-poll slot, needs to poll for itself, or ``until`` has passed."""
        group = self._join(waiter, member)
        try:
            while True:
                waiter.is_notified = False
                with self._lock:
                    is_member = waiter in group.members
                    is_poller = is_member and next(iter(group.members)) is waiter
                now = self._clock()
                if waiter.has_slot or not is_member or now >= until:
                    return
                if is_poller and now >= group.due:
                    yield from self._poll(group, until)
                else:
                    yield Park(waiter, min(until, group.due if is_poller else now + SLEEP_MAX) - now)
        finally:
            self._remove(group, [waiter])

    def _join(self, waiter: Waiter, member: Member) -> _Group:
        subject, size = wire.lease_subject(member.lease_id), len(member.item) + 1
        with self._lock:
            group = self._newest.get(subject)
            if group is None or len(group.members) == wire.BATCH_ITEMS_MAX or group.size + size > wire.BATCH_BYTES_MAX:
                # Groups that form together take turns, instead of sending all their batches at the same moment.
                group = self._newest[subject] = _Group(subject, self._clock() + random.uniform(0, PARK_MAX))
            group.members[waiter] = member
            group.size += size
        return group

    def _remove(self, group: _Group, waiters: list[Waiter]) -> None:
        """Removes members, and wakes the next poller if they include the current one."""
        with self._lock:
            before = next(iter(group.members), None)
            for waiter in waiters:
                if (member := group.members.pop(waiter, None)) is not None:
                    group.size -= len(member.item) + 1
            poller = next(iter(group.members), None)
            if poller is None and self._newest.get(group.subject) is group:
                del self._newest[group.subject]
        if poller is not None and poller is not before:
            poller.notify()

    def _poll(self, group: _Group, until: float) -> Flow[None]:
        with self._lock:
            members = group.members.copy()
        began = self._clock()
        request = wire.batch(wire.ACQUIRE_BATCH, group.subject, [member.item for member in members.values()])
        waiting: Optional[set[str]] = set()
        try:
            waiting = responses.still_waiting((yield from self._send(request, BUDGET, until)))
        except RateQueueError as error:
            log.debug("the shared poll of %d waiters failed: %s", len(members), error)
            if until - began < BUDGET and isinstance(error, Unavailable):
                # The poller's own timeout cut the request short, so the next member repeats it.
                self._remove(group, [next(iter(members))])
                return
            if not isinstance(error, Unavailable) or error.status == 501:
                waiting = None
        if waiting is None:
            self._disabled_until = self._clock() + DISABLED_FOR

        group.due = began + PARK_MAX
        changed = []
        for waiter, member in members.items():
            if member.lease_id in (waiting or ()):
                waiter.polled_at = began
            else:
                changed.append(waiter)
        self._remove(group, changed)
        for waiter in changed:
            waiter.notify()
