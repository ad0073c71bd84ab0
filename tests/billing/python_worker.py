"""A worker with the blocking or the asyncio client. workers.py describes its input and output.

Usage: python_worker.py blocking|asyncio PROVIDER_URL NODE_URLS [--stress]

--stress limits the open files, and makes the garbage collector run often.
"""

import asyncio
import gc
import json
import os
import queue
import resource
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import python_naming
import ratequeue
from instructions import Json
from python_sdks import Sdks

OPEN_FILES = 192
"""A quarter of these may be long polls, so that most waiters of a long backlog are between two polls."""
LOAD = {"input": 100, "output": 100}
"""The load of a route's own acquire."""


def emit(**event: Any) -> None:
    os.write(1, json.dumps(event).encode() + b"\n")


class Reader:
    def __init__(self, call: Json) -> None:
        self.outcome = "read"
        self._call = call
        self._chunks = 0

    def leaves_at(self, event: Any) -> bool:
        if tokens := str(getattr(event, "choices", None) or getattr(event, "delta", "")).count("abc "):
            emit(id=self._call["id"], text=tokens)
            self._chunks += 1
        if self._call["api"] == "chat" and not event.choices:
            emit(id=self._call["id"], usage=True)
        if self._call["leave_at"] == self._chunks:
            self.outcome = "left"
            return True
        final = event.usage if self._call["api"] == "chat" else event.type in ("message_stop", "response.completed")
        return bool(final) and self._call["leave_at"] == "usage"


@contextmanager
def reading(call: Json) -> Iterator[Reader]:
    reader = Reader(call)
    try:
        yield reader
    except (KeyboardInterrupt, asyncio.CancelledError):
        reader.outcome = "cancelled"
    except Exception as error:
        reader.outcome = f"error: {error!r}"[:600]
    emit(id=call["id"], outcome=reader.outcome)


def acquire(sdks: Sdks, call: Json) -> Any:
    resource = call["route"]["acquire"]
    return sdks.client.acquire(resource, LOAD) if resource else nullcontext()


def report(call: Json, lease: Any, response: Any = None) -> None:
    """Gives the program's own lease the usage that no wrapper reports."""
    if lease and response is None:
        lease.report(dict.fromkeys(LOAD, 0))
    elif lease and not call["route"]["wrap"]:
        lease.report_from(response)


def drop(*objects: Any) -> None:
    """Leaves the objects in a reference cycle, so that the collector finalizes them at an arbitrary point."""
    cycle: list[Any] = [objects]
    cycle.append(cycle)


def stress() -> None:
    def collect() -> None:
        while True:
            gc.collect()
            time.sleep(2)

    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, OPEN_FILES))
    gc.freeze()
    gc.set_threshold(200, 3, 3)
    threading.Thread(target=collect, daemon=True).start()


def request_blocking(sdks: Sdks, call: Json, reader: Reader) -> None:
    with acquire(sdks, call) as lease:
        report(call, lease)
        response = sdks.create(call)
        report(call, lease, response)
    if not call["body"].get("stream"):
        return
    events = iter(response)
    try:
        any(map(reader.leaves_at, events))
    finally:
        if call["close"]:
            response.close()
        drop(response, events)


def send_blocking(sdks: Sdks, call: Json) -> None:
    with reading(call) as reader:
        python_naming.run(call, lambda: request_blocking(sdks, call, reader))


def run_blocking(sdks: Sdks) -> None:
    """Runs each call in a thread. Only Ctrl-C cancels a blocking call, so a cancellable one gets the main thread."""
    cancellable: queue.SimpleQueue[Json] = queue.SimpleQueue()
    main = threading.get_ident()

    def read_commands() -> None:
        for command in map(json.loads, os.fdopen(os.dup(0))):
            for call in command.get("start", ()):
                if call["cancellable"]:
                    cancellable.put(call)
                else:
                    threading.Thread(target=send_blocking, args=(sdks, call), daemon=True).start()
            if command.get("cancel"):
                signal.pthread_kill(main, signal.SIGINT)
        signal.pthread_kill(main, signal.SIGTERM)

    def repeat_lost_interrupt(unraisable: Any) -> None:
        # Python drops an interrupt that arrives during a finalizer. A user would press Ctrl-C again.
        if unraisable.exc_type is KeyboardInterrupt:
            signal.setitimer(signal.ITIMER_REAL, 0.5)
        sys.__unraisablehook__(unraisable)

    sys.unraisablehook = repeat_lost_interrupt
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=read_commands, daemon=True).start()
    emit(ready=True)
    while True:
        send_blocking(sdks, cancellable.get())


async def request_async(sdks: Sdks, call: Json, reader: Reader) -> None:
    async with acquire(sdks, call) as lease:
        report(call, lease)
        response = await sdks.create(call)
        report(call, lease, response)
    if not call["body"].get("stream"):
        return
    events = aiter(response)
    try:
        async for event in events:
            if reader.leaves_at(event):
                break
    finally:
        if call["close"]:
            await response.close()
        drop(response, events)


async def send_async(sdks: Sdks, call: Json) -> None:
    with reading(call) as reader:
        await python_naming.run_async(call, lambda: request_async(sdks, call, reader))


async def run_async(sdks: Sdks) -> None:
    commands = asyncio.StreamReader(limit=2**24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    tasks = {}
    emit(ready=True)
    async for line in commands:
        command = json.loads(line)
        for call in command.get("start", ()):
            tasks[call["id"]] = asyncio.create_task(send_async(sdks, call))
        # A task that is cancelled before its first step would emit no outcome.
        await asyncio.sleep(0)
        for each in command.get("cancel", ()):
            tasks[each].cancel()


if __name__ == "__main__":
    ratequeue.exit_on_signals()
    sdks = Sdks(*sys.argv[1:4])
    if "--stress" in sys.argv:
        stress()
    if sys.argv[1] == "blocking":
        run_blocking(sdks)
    else:
        asyncio.run(run_async(sdks))
