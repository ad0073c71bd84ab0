"""The two ways of running a command. Commands are coroutines, which never suspend in the blocking runtime."""

import asyncio
import inspect
import json
import os
import queue
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from typing import Any

from messages import Json

Run = Callable[[Json], Coroutine[Any, Any, None]]


async def settled(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def items(iterator: Any) -> AsyncIterator[Any]:
    if isinstance(iterator, AsyncIterator):
        async for item in iterator:
            yield item
    else:
        for item in iterator:
            yield item


def _parse(line: str | bytes) -> list[Json]:
    message = json.loads(line)
    return message if isinstance(message, list) else [message]


def _read_commands() -> Iterator[Json]:
    # At the exit, a daemon thread must not hold the lock of `sys.stdin`.
    with os.fdopen(os.dup(0)) as lines:
        for line in lines:
            yield from _parse(line)


class Runtime:
    is_async: bool

    def __init__(self) -> None:
        self.contexts: dict[int, Context] = {}
        """The context inside the block of each lease."""

    def context_of(self, command: Json) -> Context:
        return self.contexts[command["inside"]].copy() if command.get("inside") else Context()


class Blocking(Runtime):
    """Runs each command in a thread. Only Ctrl-C cancels a blocking call, so a cancellable one gets the main thread."""

    is_async = False

    def serve(self, run: Run) -> None:
        cancellable: queue.SimpleQueue[Json | None] = queue.SimpleQueue()

        def complete(command: Json) -> None:
            with suppress(StopIteration):
                self.context_of(command).run(run(command).send, None)

        def dispatch() -> None:
            for command in _read_commands():
                if command.get("cancellable"):
                    cancellable.put(command)
                else:
                    threading.Thread(target=complete, args=(command,), daemon=True).start()
            cancellable.put(None)

        signal.signal(signal.SIGINT, signal.default_int_handler)
        threading.Thread(target=dispatch, daemon=True).start()
        for command in iter(cancellable.get, None):
            complete(command)

    def cancel(self, _id: int) -> None:
        os.kill(os.getpid(), signal.SIGINT)

    async def wait(self, future: Future[Any]) -> Any:
        return future.result()

    @asynccontextmanager
    async def enter(self, manager: Any) -> AsyncIterator[Any]:
        with manager as value:
            yield value


class Asyncio(Runtime):
    """Runs each command in a task."""

    is_async = True

    def __init__(self) -> None:
        super().__init__()
        self._tasks: dict[int, asyncio.Task[None]] = {}

    def serve(self, run: Run) -> None:
        asyncio.run(self._dispatch(run))

    async def _dispatch(self, run: Run) -> None:
        lines = asyncio.StreamReader(limit=2**28)
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        async for line in lines:
            for command in _parse(line):
                task = self._tasks[command["id"]] = asyncio.create_task(run(command), context=self.context_of(command))
                task.add_done_callback(lambda _, id_=command["id"]: self._tasks.pop(id_))  # type: ignore[misc]

    def cancel(self, id_: int) -> None:
        if task := self._tasks.get(id_):
            task.cancel()

    async def wait(self, future: Future[Any]) -> Any:
        return await asyncio.wrap_future(future)

    def enter(self, manager: Any) -> Any:
        return manager
