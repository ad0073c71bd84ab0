"""The runner of the asyncio client."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import threading
import time
import weakref
from collections import deque
from collections.abc import AsyncGenerator
from typing import Any, Callable, Optional, TypeVar

from .._core.effects import Background, Flow, MakeFlow, Park, Probe, Reply, Send, Sleep
from .._core.flows.releasing import CLEANUP_TIMEOUT, Release
from .._core.settings import OnWait, Settings
from .._core.state import Core
from .._core.wire import Response
from ..errors import ConfigurationError
from . import transport
from .batch import Batcher, when_overdue
from .http1 import Endpoint
from .pool import ConnectionPool
from .resolver import Resolver
from .runner import Runner, Timer, is_acquire, is_overdue
from .shared import after_fork
from .streams import Countdown, StreamConnection
from .threads import ThreadRunner, run_apart, start_probe
from .timers import in_thread

T = TypeVar("T")
PARK_GRID = 0.25


class AsyncioRunner(Runner):
    """The connections and background tasks of a client in one event loop."""

    _run_apart = run_apart

    def __init__(self, core: Core, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(core)
        # The runner must not keep its loop alive.
        self._loop = weakref.ref(loop)
        resolvers = {url: Resolver(endpoint.host, endpoint.port) for url, endpoint in self._endpoints.items()}
        make = functools.partial(_connection, core.settings, self._endpoints, resolvers)
        self._connections = ConnectionPool(make, core.clock, self._connections_max)
        count = self._connections_max // 2
        self._permits = {(url, acquires): _Permits(count) for url in core.settings.urls for acquires in (True, False)}
        self._tasks: set[asyncio.Task[Any]] = set()
        self.send = Batcher(self._send, core.batch_disabled_until).send
        self._cancelled: list[MakeFlow] = []
        self._releaser = ThreadRunner(core) if core.settings.background_release else None
        """Sends the background releases, because the application may stop or block its loop after a call."""
        self.closed = False
        self._until_shutdown = self._open_until_shutdown()

    def __del__(self) -> None:
        # Its loop was dropped with releases still in the background.
        if self.cleanups:
            with contextlib.suppress(RuntimeError):
                in_thread(functools.partial(self.clean_up, time.monotonic() + CLEANUP_TIMEOUT))

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        loop = self._loop()
        assert loop is not None, "the loop is running"
        return loop

    def call_later(self, seconds: float, callback: Callable[[], object]) -> Timer:
        return self.loop.call_later(seconds, callback)

    def call_soon(self, callback: Callable[[], object]) -> None:
        loop = self._loop()
        # After the client is closed, the loop may end before it runs the callback. RuntimeError means that it has ended.
        if loop is not None and not self.closed:
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(callback)
                return
        in_thread(callback)

    def new_event(self) -> asyncio.Event:
        return asyncio.Event()

    async def open(self) -> None:
        await self._until_shutdown.__anext__()

    async def aclose(self) -> None:
        if self.closed:
            return
        # Lets releases that call_soon has scheduled start their tasks.
        await asyncio.sleep(0)
        self.closed = True
        until = time.monotonic() + CLEANUP_TIMEOUT
        self.start_deferred()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLEANUP_TIMEOUT)
            for task in self._tasks:
                task.cancel()
        if self._threads:
            with contextlib.suppress(RuntimeError):  # The process is exiting, which waits for them too.
                await self.loop.run_in_executor(None, self._join, until)
        await self._close_releaser()
        self._releases.give_up(self)
        await self._until_shutdown.aclose()

    async def run(self, flow: Flow[T], on_wait: Optional[OnWait] = None) -> T:
        """Runs a flow in the calling task."""
        try:
            return await self._steps(flow, on_wait)
        finally:
            flow.close()

    async def finish(self, make: MakeFlow, timeout: float = CLEANUP_TIMEOUT) -> None:
        """Runs a flow that survives another cancellation, and waits at most ``timeout`` for it."""
        await asyncio.wait({self.in_background(make)}, timeout=timeout)

    def in_background(self, make: MakeFlow) -> Any:
        loop = self._loop()
        if loop is None or not _is_current(loop):
            return self._in_thread(lambda: self._run_blocking({make: make}, time.monotonic() + CLEANUP_TIMEOUT))
        # The loop holds only weak references to its tasks.
        task = loop.create_task(self._run_to_completion(make))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def release_in_background(self, release: Release) -> bool:
        loop = self._loop()
        if self.closed or loop is None or not _is_current(loop):
            return False
        if self._releaser is not None:
            return self._releaser.release_in_background(release)
        return super().release_in_background(release)

    def disown(self) -> None:
        super().disown()
        if self._releaser is not None:
            self._releaser.disown()

    async def _close_releaser(self) -> None:
        if self._releaser is not None:
            try:
                await self.loop.run_in_executor(None, self._releaser.close)
            except RuntimeError:  # The process is exiting, and starts no thread.
                self._releaser.close()

    def run_cleanups(self, until: float) -> None:
        with contextlib.closing(ThreadRunner(self.core)) as blocking:
            blocking.cleanups = self.cleanups
            blocking.run_cleanups(until)

    def clean_up(self, until: float) -> None:
        if self.cleanups or self.core.deferred.flows_wanted():
            cleanups, self.cleanups = self.cleanups, {}
            self._run_blocking(cleanups, until)
        self._join(until)
        self._releases.give_up(self)

    def _run_blocking(self, flows: dict[object, MakeFlow], until: float) -> None:
        blocking = ThreadRunner(self.core)
        blocking.cleanups = flows
        blocking.clean_up(until)
        blocking.close()
        # The deadline may have interrupted the deferred cleanups.
        self.start_deferred()

    async def _run_to_completion(self, make: MakeFlow) -> None:
        try:
            await self.run(make())
        except asyncio.CancelledError:
            # asyncio.run cancels all tasks when it ends. The flow is restarted by _shut_down.
            if not self.closed:
                self._cancelled.append(make)
            raise

    async def _open_until_shutdown(self) -> AsyncGenerator[None, None]:
        """Closes the connections when this generator is closed, by :meth:`aclose` or by the loop's shutdown."""
        try:
            yield
        finally:
            if not self.closed:
                await self._shut_down()
            for connection in self._connections.clear():
                await connection.aclose()

    async def _shut_down(self) -> None:
        """Finishes the cancelled background flows, and releases the leases of the ending loop.

        This uses blocking calls in a thread, because the loop accepts no new async generators, which httpx would create.
        """
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.closed = True
        self.cleanups.update((object(), make) for make in self._cancelled)
        await self._close_releaser()
        await self.loop.run_in_executor(None, self.clean_up, time.monotonic() + CLEANUP_TIMEOUT)

    async def _steps(self, flow: Flow[T], on_wait: Optional[OnWait]) -> T:
        reply: Reply = None
        while True:
            try:
                effect = flow.send(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            reply = None
            if isinstance(effect, Send):
                reply = await self.send(effect)
            elif isinstance(effect, Sleep):
                await asyncio.sleep(effect.seconds)
            elif isinstance(effect, Park):
                await _park(effect)
            elif isinstance(effect, Background):
                (self.start_thread if effect.in_thread else self.in_background)(effect.make)
            elif isinstance(effect, Probe):
                start_probe(effect, self.core, self._endpoints)
            elif on_wait is not None:
                returned = on_wait(effect.position, effect.retry_after)
                if inspect.isawaitable(returned):
                    await returned

    async def _send(self, send: Send) -> Reply:
        if send.request.hold:
            return await self._exchange(send)
        permits = self._permits[send.url, is_acquire(send)]
        if not permits.take() and not await permits.wait(send, lambda: self._responses[send.url]):
            return transport.all_busy(send)
        try:
            return transport.all_busy(send) if is_overdue(send) else await self._exchange(send)
        finally:
            permits.put()

    async def _exchange(self, send: Send) -> Reply:
        connection = self._connections.take(send.url)
        to_close = [connection]
        try:
            reply = await connection.handle_request(send, self.core.clock())
            if isinstance(reply, Response):
                self._responses[send.url] += 1
                to_close = self._connections.put(send.url, connection)
            elif self._suspects_connections(send, reply):
                to_close += self._connections.discard(send.url)
            return reply
        finally:
            # Not in a separate task, which an ending loop would never run.
            for old in to_close:
                await old.aclose()


def _connection(
    settings: Settings, endpoints: dict[str, Endpoint], resolvers: dict[str, Resolver], url: str
) -> transport.AsyncConnection:
    if settings.proxy is None:
        return StreamConnection(endpoints[url], resolvers[url])
    from .proxied import AsyncProxiedConnection

    return AsyncProxiedConnection(settings)


class _Permits:
    """A first-in, first-out semaphore with a timeout.

    ``asyncio.Semaphore`` keeps its loop alive, and with ``wait_for`` it can lose permits before Python 3.12.
    """

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiters: deque[asyncio.Future[bool]] = deque()

    def take(self) -> bool:
        """Takes a permit if one is free."""
        if not self._free:
            return False
        self._free -= 1
        return True

    async def wait(self, send: Send, progress: Callable[[], int]) -> bool:
        """Waits for a permit. Returns False if the request is overdue, or ``progress`` is unchanged for a whole timeout."""
        granted: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiters.append(granted)
        countdown: Countdown

        def check(before: int) -> None:
            nonlocal countdown
            if progress() == before:
                _resolve(granted, False)
            else:
                countdown = Countdown(send.timeout, 0.0, functools.partial(check, progress()))

        countdown = Countdown(send.timeout, 0.0, functools.partial(check, progress()))
        when_overdue(send, granted, functools.partial(_resolve, granted, False))
        try:
            return await granted
        except asyncio.CancelledError:
            if granted.done() and not granted.cancelled() and granted.result():
                self.put()
            raise
        finally:
            countdown.cancel()

    def put(self) -> None:
        while self._waiters:
            waiter = self._waiters.popleft()
            if not waiter.done() and not waiter.get_loop().is_closed():
                waiter.set_result(True)
                return
        self._free += 1


def _resolve(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)


async def _park(park: Park) -> None:
    loop = asyncio.get_running_loop()
    woken: asyncio.Future[bool] = loop.create_future()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(_resolve, woken, True)

    park.waiter.wake = wake
    # Waiters that wake in the same iteration of the loop have their polls batched.
    early = (loop.time() + park.seconds) % PARK_GRID if park.seconds > 2 * PARK_GRID else 0.0
    timer = loop.call_later(park.seconds - early, _resolve, woken, False)
    try:
        if not (park.waiter.has_slot or park.waiter.is_notified):
            await woken
    finally:
        park.waiter.wake = None
        timer.cancel()


_Reference = Callable[[], Optional[AsyncioRunner]]


class AsyncRunners:
    """The runners of an asyncio client, one for each event loop that uses it.

    A runner is closed by :meth:`aclose`, or when its loop shuts down async generators, as ``asyncio.run`` does. Its
    connections refer to the loop, so the loop owns the runner: otherwise a loop that is dropped unclosed would never be freed.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._runners: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Reference] = weakref.WeakKeyDictionary()
        self._lock = threading.Lock()
        after_fork(self)

    async def current(self) -> AsyncioRunner:
        """Returns the runner of the running loop."""
        loop = _running_loop()
        reference = self._runners.get(loop)
        if reference is not None and (runner := reference()) is not None and not runner.closed:
            return runner

        with self._lock:
            for other in list(self._runners):
                if other.is_closed():
                    self._runners.pop(other, None)
            runner = AsyncioRunner(self._core, loop)
            self._runners[loop] = self._attach(loop, runner)

        await runner.open()
        return runner

    def _attach(self, loop: asyncio.AbstractEventLoop, runner: AsyncioRunner) -> _Reference:
        """Keeps a runner for as long as both its loop and its client exist."""
        if not hasattr(loop, "__dict__"):
            return lambda: runner
        vars(loop).setdefault("_ratequeue_runners", weakref.WeakKeyDictionary())[self] = runner
        return weakref.ref(runner)

    async def aclose(self) -> None:
        self._core.deferred.close()
        with self._lock:
            reference = self._runners.pop(_running_loop(), None)
        if reference is not None and (runner := reference()) is not None:
            await runner.aclose()

    def _after_fork(self) -> None:
        # The parent still uses these connections. Keep them from being finalized, which could write to them.
        for runner in filter(None, [reference() for reference in self._runners.values()]):
            _inherited.append(runner)
            runner.disown()

        self._core.after_fork()
        self._runners = weakref.WeakKeyDictionary()
        self._lock = threading.Lock()


_inherited: list[object] = []


def _is_current(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _running_loop() -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise ConfigurationError(
            "ratequeue.aio needs a running asyncio loop: call it from a coroutine under asyncio.run. "
            "With trio, use the blocking client in a thread: await trio.to_thread.run_sync(...)"
        ) from None
