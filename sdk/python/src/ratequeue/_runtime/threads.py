"""The runner of the blocking client."""

from __future__ import annotations

import contextlib
import functools
import queue
import threading
import time
from dataclasses import replace
from typing import Callable, Optional, TypeVar

from .._core.effects import Background, Flow, MakeFlow, Park, Probe, Reply, Send, Sleep
from .._core.flows import abandoning
from .._core.flows.releasing import CLEANUP_TIMEOUT
from .._core.log import log
from .._core.settings import OnWait, Settings
from .._core.state import Core
from .._core.wire import Response
from . import transport
from .http1 import Endpoint
from .pool import ConnectionPool
from .runner import Runner, Timer, is_acquire, is_overdue
from .shared import after_fork
from .sockets import SocketConnection
from .timers import Timers, in_thread

T = TypeVar("T")
LINGER = 0.5
"""Seconds for which a thread that has sent releases waits for more. Starting a thread takes longer than an acquire."""
PERMIT_SLEEP_MAX = 30.0


class _Line:
    """The permits for some of the connections to a node, and the threads that wait for them."""

    def __init__(self, count: int) -> None:
        self.permits = _permits(count)
        self.waiting: set[object] = set()


def run_apart(runner: Runner, make: MakeFlow) -> None:
    """Runs a flow on connections of its own, so that it outlives its client and delays no other request."""
    with contextlib.closing(ThreadRunner(runner.core)) as blocking:
        blocking.run_logged(make)


class ThreadRunner(Runner):
    """The connections and background threads of a client in one process. Thread-safe."""

    # Responses arrive together, and a thread that waits for the interpreter lock wakes every 5 ms. A few hundred of them
    # fill a core with that, and never catch up.
    requests_max = 64
    _run_apart = run_apart

    def __init__(self, core: Core) -> None:
        super().__init__(core)
        self._lock = threading.Lock()
        make = functools.partial(_connection, core.settings, self._endpoints)
        self._connections = ConnectionPool(make, core.clock, self._connections_max)
        count = min(self._connections_max // 2, self.requests_max)
        self._lines = {(url, acquires): _Line(count) for url in core.settings.urls for acquires in (True, False)}
        self._responded_at = dict.fromkeys(core.settings.urls, core.clock())
        self._timers = Timers()
        self._idle: list[queue.SimpleQueue[Optional[MakeFlow]]] = []
        """The inboxes of idle threads. Code that removes one must put a flow or None into it."""
        self._is_joining = False

    def call_later(self, seconds: float, callback: Callable[[], object]) -> Timer:
        return self._timers.call_later(seconds, callback)

    def call_soon(self, callback: Callable[[], object]) -> None:
        self._timers.call_soon(callback)

    def run(self, flow: Flow[T], on_wait: Optional[OnWait] = None) -> T:
        """Runs a flow in the calling thread."""
        try:
            return self._steps(flow, on_wait)
        finally:
            flow.close()

    def new_event(self) -> Optional[threading.Event]:
        """Leaves a lease's event to its first use, because a ``threading.Event`` is slow to create."""
        return None

    def send(self, send: Send) -> Reply:
        """Sends one request outside a flow."""
        return self._send(send)

    def in_background(self, make: MakeFlow) -> threading.Thread:
        """Runs a flow in a new thread. Raises RuntimeError if no thread can be started."""
        return self._in_thread(functools.partial(self.run_logged, make))

    def start_sender(self, make: MakeFlow) -> None:
        if not self._hand_over(make):
            self._in_thread(functools.partial(self._run_and_linger, make))

    def finish(self, make: MakeFlow, timeout: float = CLEANUP_TIMEOUT) -> None:
        """Runs a flow that survives another interrupt, and waits at most ``timeout`` for it."""
        try:
            thread = self.in_background(make)
        except RuntimeError:
            self.run(make())
        else:
            thread.join(timeout)

    def close(self) -> None:
        """Stops the timers, waits briefly for background work, and closes the connections."""
        self._timers.close()
        self._join(time.monotonic() + CLEANUP_TIMEOUT + self.extra_wait)
        with self._lock:
            idle = self._connections.clear()
            self._timers = Timers()
            self.young, self._will_sweep = {}, False
        for connection in idle:
            connection.close()

    def run_cleanups(self, until: float) -> None:
        # In the calling thread, because an exiting interpreter starts no new ones. After the deadline, the remaining leases
        # still end, which leaves their reports in the outbox. Other threads may keep adding cleanups, so those are counted.
        overdue_left = len(self.cleanups)
        while overdue_left and (make := self._next_cleanup()) is not None:
            overdue_left -= time.monotonic() >= until
            try:
                self.run_until(make(), until)
            except Exception:
                log.exception("a lease could not be released at exit")

    def clean_up(self, until: float) -> None:
        self.run_cleanups(until)
        self.run_until(abandoning.send_deferred(self.core), until)
        self._join(until)
        self._releases.give_up(self)

    def disown(self) -> None:
        super().disown()
        # The parent still uses these connections. Keep them from being finalized, which could write to them.
        _inherited.append(self)

    def _join(self, until: float) -> None:
        self._is_joining = True
        try:
            while self._hand_over(None):
                pass
            super()._join(until)
        finally:
            self._is_joining = False

    def _hand_over(self, make: Optional[MakeFlow]) -> bool:
        """Passes a flow to a lingering thread, or ends that thread. Returns False if there is none."""
        try:
            self._idle.pop().put(make)
        except IndexError:
            return False
        return True

    def run_logged(self, make: MakeFlow) -> None:
        try:
            self.run(make())
        except Exception:
            log.exception("a background request failed")

    def _run_and_linger(self, make: Optional[MakeFlow]) -> None:
        inbox: queue.SimpleQueue[Optional[MakeFlow]] = queue.SimpleQueue()
        while make is not None:
            self.run_logged(make)
            self._idle.append(inbox)
            try:
                make = inbox.get(timeout=0 if self._is_joining else LINGER)
            except queue.Empty:
                with contextlib.suppress(ValueError):
                    self._idle.remove(inbox)
                    return
                make = inbox.get()

    def run_until(self, flow: Flow[object], until: float) -> None:
        """Runs a flow until a deadline. Its background flows become cleanups, and its probes are dropped."""
        reply: Reply = None
        with contextlib.closing(flow), contextlib.suppress(StopIteration):
            while (left := until - time.monotonic()) > 0:
                effect = flow.send(reply)
                reply = None
                if isinstance(effect, Send):
                    reply = self._exchange(replace(effect, timeout=min(effect.timeout, left)))
                elif isinstance(effect, Sleep):
                    time.sleep(min(effect.seconds, left))
                elif isinstance(effect, Background):
                    self.cleanups[object()] = effect.make

    def _steps(self, flow: Flow[T], on_wait: Optional[OnWait]) -> T:
        reply: Reply = None
        while True:
            try:
                effect = flow.send(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            reply = None
            if isinstance(effect, Send):
                reply = self._send(effect)
            elif isinstance(effect, Sleep):
                time.sleep(effect.seconds)
            elif isinstance(effect, Park):
                _park(effect)
            elif isinstance(effect, Background) and effect.in_thread:
                self.start_thread(effect.make)
            elif isinstance(effect, Background):
                try:
                    self.in_background(effect.make)
                except RuntimeError as error:
                    # A lease that it would have released expires instead.
                    log.warning("a background request was skipped: %s", error)
            elif isinstance(effect, Probe):
                start_probe(effect, self.core, self._endpoints)
            elif on_wait is not None:
                on_wait(effect.position, effect.retry_after)

    def _send(self, send: Send) -> Reply:
        """Sends a request once a connection is available. Long polls are already bounded by their slots."""
        if send.request.hold:
            return self._exchange(send)
        line = self._lines[send.url, is_acquire(send)]
        if is_overdue(send) or not self._take_permit(line, send):
            return transport.all_busy(send)
        try:
            return self._exchange(send)
        finally:
            line.permits.put(None)

    def _take_permit(self, line: _Line, send: Send) -> bool:
        """Waits for a connection. Returns False if the request is overdue, or the node was silent for a whole timeout.

        Only the first ``requests_max`` threads in line wake up to check the node. The others sleep until their turn, which comes
        when the requests in flight time out at the latest.
        """
        if not line.waiting:
            try:
                line.permits.get_nowait()
                return True
            except queue.Empty:
                pass
        permits, token = line.permits, object()
        is_asleep = len(line.waiting) >= self.requests_max
        try:
            line.waiting.add(token)
            while True:
                responses = self._responses[send.url]
                period = PERMIT_SLEEP_MAX if is_asleep else send.timeout
                due_in = period if send.call is None else send.call.overdue_in()
                seconds = due_in if 0 < due_in < period else period
                try:
                    permits.get(timeout=seconds)
                    break
                except queue.Empty:
                    if is_overdue(send) or (seconds == period and self._responses[send.url] == responses):
                        return False
        finally:
            line.waiting.discard(token)
        is_silent = is_asleep and self.core.clock() - self._responded_at[send.url] > send.timeout
        if is_silent or is_overdue(send):
            permits.put(None)
            return False
        return True

    def _exchange(self, send: Send) -> Reply:
        with self._lock:
            connection = self._connections.take(send.url)
        to_close = [connection]
        try:
            reply = connection.handle_request(send, self.core.clock())
            if isinstance(reply, Response):
                with self._lock:
                    self._responses[send.url] += 1
                    self._responded_at[send.url] = self.core.clock()
                    to_close = self._connections.put(send.url, connection)
            elif self._suspects_connections(send, reply):
                with self._lock:
                    to_close += self._connections.discard(send.url)
            return reply
        finally:
            for old in to_close:
                old.close()


def start_probe(probe: Probe, core: Core, endpoints: dict[str, Endpoint]) -> None:
    """Runs a probe in a daemon thread, so that it depends neither on a free connection nor on an event loop."""

    def run() -> None:
        reply: Reply = None
        try:
            while True:
                send = probe.flow.send(reply)
                with contextlib.closing(_connection(core.settings, endpoints, send.url)) as connection:
                    reply = connection.handle_request(send, core.clock())
        except StopIteration:
            pass
        except Exception:
            probe.flow.close()
            log.exception("a probe failed")

    # If no thread can be started, a later request tries again.
    with contextlib.suppress(RuntimeError):
        in_thread(run)


def _connection(settings: Settings, endpoints: dict[str, Endpoint], url: str) -> transport.Connection:
    if settings.proxy is None:
        return SocketConnection(endpoints[url])
    from .proxied import ProxiedConnection

    return ProxiedConnection(settings)


def _permits(count: int) -> queue.SimpleQueue[None]:
    """Returns a semaphore. Unlike ``threading.Semaphore``, a signal cannot leave it locked."""
    permits: queue.SimpleQueue[None] = queue.SimpleQueue()
    for _ in range(count):
        permits.put(None)
    return permits


def _park(park: Park) -> None:
    woken: queue.SimpleQueue[None] = queue.SimpleQueue()
    park.waiter.wake = functools.partial(woken.put, None)
    if not (park.waiter.has_slot or park.waiter.is_notified):
        with contextlib.suppress(queue.Empty):
            woken.get(timeout=park.seconds)


_inherited: list[ThreadRunner] = []


class SyncRunners:
    """The runners of a blocking client: normally one per process, created on first use.

    A runner's locks and queues would block the whole process if gevent patched ``threading`` after they were created. So
    none is created at construction or in the fork hook, and patching starts a new one.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._runners: dict[object, ThreadRunner] = {}
        after_fork(self)

    def current(self) -> ThreadRunner:
        runner = self._runners.get(threading.Lock)
        return runner or self._runners.setdefault(threading.Lock, ThreadRunner(self._core))

    def close(self) -> None:
        self._core.deferred.close()
        self.current().start_deferred()
        self.current().close()

    def _after_fork(self) -> None:
        inherited, self._runners = self._runners, {}
        for runner in inherited.values():
            runner.disown()
        self._core.after_fork()
