"""The base class of runners, and the cleanup at process exit.

A *runner* executes the flows of a client in one process or one event loop, and owns its connections and background work. It
tracks the queue positions and leases that are still open, and releases them when the process exits.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import sys
import threading
import time
import weakref
from typing import Any, Callable, ClassVar, Optional, Protocol, TypeVar

from .._core import descriptors, polls
from .._core.backlog import Backlog
from .._core.effects import MakeFlow, Send
from .._core.flows import abandoning
from .._core.flows.releasing import CLEANUP_TIMEOUT, RELEASE_FOR, Release
from .._core.outbox import OUTBOX
from .._core.state import Core
from .._core.wire import NoResponse
from .http1 import Endpoint
from .releases import BackgroundReleases
from .timers import new_thread

SWEEP_INTERVAL = 1.0


class Timer(Protocol):
    def cancel(self) -> Any: ...


class Runner:
    requests_max = polls.PER_QUEUE_MAX
    """The most long polls of one queue, and the most acquires to one node, that are in flight at a time."""
    _run_apart: ClassVar[Callable[[Runner, MakeFlow], None]]

    def __init__(self, core: Core) -> None:
        self.core = core
        self.cleanups: dict[object, MakeFlow] = {}
        """Flows that release a lease or queue position, by owner. Only atomic dict operations are used on it."""
        self.backlog = Backlog(core.send, core.clock)
        self._connections_max = descriptors.connections_per_node(len(core.settings.urls))
        self._endpoints = {
            url: Endpoint(url, core.settings, functools.partial(core.nodes.connected, url))
            for url in core.settings.urls
        }
        self._responses = dict.fromkeys(core.settings.urls, 0)
        """The number of responses from each node. While it grows, a request keeps waiting for a connection to that node."""
        self._releases = BackgroundReleases()
        self.extra_wait = RELEASE_FOR if core.settings.background_release else 0.0
        """Seconds that a close or an exit waits longer, in place of the callers that did not wait for their releases."""
        self._threads: set[threading.Thread] = set()
        self.young: dict[object, Callable[[], None]] = {}
        """The leases without timers of their own, and the functions that start those. Most end before the next sweep."""
        self._will_sweep = False
        _runners.add(self)

    def watch(self, owner: object, start_timers: Callable[[], None]) -> None:
        """Calls a function within ``SWEEP_INTERVAL``, unless its owner has left :attr:`young` by then."""
        self.young[owner] = start_timers
        if not self._will_sweep:
            try:
                self._will_sweep = True
                self.call_later(SWEEP_INTERVAL, functools.partial(_sweep, weakref.ref(self)))
            except BaseException:
                self._will_sweep = False
                raise

    def call_later(self, seconds: float, callback: Callable[[], object]) -> Timer:
        raise NotImplementedError

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Schedules a callback on another thread or on the loop. Safe to call from a finalizer."""
        raise NotImplementedError

    def in_background(self, make: MakeFlow) -> Any:
        """Starts a flow without waiting for it."""
        raise NotImplementedError

    def start_sender(self, make: MakeFlow) -> None:
        """Starts a flow that sends background releases. Many of them may follow one another."""
        self.in_background(make)

    def start_thread(self, make: MakeFlow) -> None:
        """Starts a flow that outlives its client and event loop. If no thread can be started, a later call tries again."""
        clean_up_in_worker(os.getpid())
        with contextlib.suppress(RuntimeError):
            self._in_thread(functools.partial(self._run_apart, make))

    def start_deferred(self) -> None:
        """Starts the flows that the deferred cleanups lack."""
        for _ in range(self.core.deferred.flows_wanted()):
            self.start_thread(functools.partial(abandoning.send_deferred, self.core))

    def release_in_background(self, release: Release) -> bool:
        """Sends a release without waiting for it. Returns False if the caller must send it instead."""
        clean_up_in_worker(os.getpid())
        return self._releases.add(self, release)

    def run_cleanups(self, until: float) -> None:
        """Runs :attr:`cleanups` with blocking calls, until a ``time.monotonic`` deadline."""
        raise NotImplementedError

    def clean_up(self, until: float) -> None:
        """Like :meth:`run_cleanups`, and then waits for the background work and the deferred cleanups."""
        raise NotImplementedError

    def disown(self) -> None:
        """Drops the cleanups in a child process, because the parent runs them."""
        self.cleanups.clear()
        _runners.discard(self)

    def _suspects_connections(self, send: Send, reply: NoResponse) -> bool:
        """Returns True if the idle connections are probably dead too after a failure. Each would cost an attempt."""
        is_slow = reply.timed_out and not self.core.nodes.is_silent(send.url, self.core.clock())
        return not (send.request.hold or is_slow)

    def _next_cleanup(self) -> Optional[MakeFlow]:
        try:
            # No emptiness check first: another thread could take the last entry in between.
            return self.cleanups.popitem()[1]
        except KeyError:
            return None

    def _in_thread(self, work: Callable[[], object]) -> threading.Thread:
        """Runs a function in a thread that :meth:`_join` waits for. Raises RuntimeError if no thread can be started."""

        def run() -> None:
            try:
                work()
            finally:
                self._threads.discard(thread)

        thread = new_thread(run)
        # Registered before it starts, because the process may exit before the thread is scheduled.
        self._threads.add(thread)
        try:
            thread.start()
        except RuntimeError:
            self._threads.discard(thread)
            raise
        return thread

    def _join(self, until: float) -> None:
        for thread in list(self._threads):
            if thread.is_alive() and thread is not threading.current_thread():
                thread.join(max(0.0, until - time.monotonic()))


def is_acquire(send: Send) -> bool:
    """Acquires have their own connections, so that thousands of them delay no shared poll, extend or release."""
    return send.call is not None or send.request.is_cleanup


def is_overdue(send: Send) -> bool:
    return send.call is not None and send.call.is_overdue()


def _sweep(reference: weakref.ref[Runner]) -> None:
    if (runner := reference()) is not None:
        runner._will_sweep = False
        for owner in runner.young.copy():
            if (start_timers := runner.young.pop(owner, None)) is not None:
                start_timers()


T = TypeVar("T")
_runners: weakref.WeakSet[Runner] = weakref.WeakSet()
senders_at_exit: list[Callable[[float], None]] = []
"""Functions that send the outbox after the cleanups of all runners, with the deadline of the exit."""


def snapshot(items: weakref.WeakSet[T]) -> list[T]:
    """Lists a set to which other threads may add."""
    while True:
        with contextlib.suppress(RuntimeError):  # Another thread has added one.
            return list(items)


def all_runners() -> list[Runner]:
    return snapshot(_runners)


@atexit.register
def clean_up_all(seconds: float = CLEANUP_TIMEOUT) -> None:
    """Runs the cleanups of all runners, within ``seconds`` in total and their extra wait."""
    runners = all_runners()
    seconds += max((runner.extra_wait for runner in runners), default=0.0)
    until = time.monotonic() + seconds
    # A runner sends one release at a time. If bills are at stake, it leaves half of the time to the outbox, which sends batches.
    has_bills = any(getattr(owner, "is_billed", False) for runner in runners for owner in runner.cleanups.copy())
    for runner in runners:
        runner.start_deferred()
    for runner in runners:
        runner.run_cleanups(until - seconds / 2 if has_bills or OUTBOX.entries else until)
    for send in senders_at_exit:
        send(until)
    # Waiting comes last, because one stalled resource takes all of the time that is left.
    for runner in runners:
        runner.clean_up(until)
    for runner in runners:
        runner.core.deferred.give_up("the process is exiting")
    for lease_id in OUTBOX.entries.copy():
        OUTBOX.lose(lease_id, "the process is exiting")


@functools.lru_cache(maxsize=1)
def clean_up_in_worker(pid: int) -> None:
    """Runs the cleanups at the end of a ``multiprocessing`` worker, which may skip ``atexit``. Registers once per process."""
    if "multiprocessing" in sys.modules:
        from multiprocessing import parent_process, util

        if parent_process() is not None:
            util.Finalize(None, clean_up_all, exitpriority=0)
