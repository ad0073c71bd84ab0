"""A worker with the blocking or the asyncio client. workers.py describes its input and output.

Usage: python_worker.py blocking|asyncio PROVIDER_URL NODE_URLS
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
from contextlib import contextmanager
from typing import Any

import anthropic
import openai
import ratequeue
import ratequeue.aio

Json = dict[str, Any]
OPEN_FILES = 192
"""A quarter of these may be long polls, so that most waiters of a long backlog are between two polls."""


def emit(**event: Any) -> None:
    os.write(1, json.dumps(event).encode() + b"\n")


class Sdks:
    def __init__(self, url: str, client: Any, gpt: Any, claude: Any) -> None:
        direct = gpt(api_key="mock", base_url=f"{url}/direct/v1", max_retries=0, timeout=None)
        members = {name: direct.with_options(base_url=f"{url}/{name}/v1") for name in ("east", "west")}
        self._gpt = ratequeue.wrap(direct, "{model}", client=client)
        self._claude = ratequeue.wrap(claude(api_key="mock", base_url=f"{url}/direct"), "{model}", client=client)
        self._pool = ratequeue.wrap_pool(members, client=client)
        # The SDKs import these on first use.
        _ = direct.chat.completions, direct.responses, self._claude.messages

    def create(self, call: Json) -> Any:
        if call["pooled"]:
            return self._pool.chat.completions.create(**call["body"])
        package, sdk = (anthropic, self._claude) if call["api"] == "messages" else (openai, self._gpt)
        sdk = sdk.with_options(max_retries=call["retries"], timeout=package.Timeout(None, read=call["timeout_s"]))
        return (sdk.chat.completions if call["api"] == "chat" else getattr(sdk, call["api"])).create(**call["body"])


class Reader:
    def __init__(self, call: Json) -> None:
        self.outcome = "read"
        self._call = call
        self._chunks = 0

    def leaves_at(self, event: Any) -> bool:
        if tokens := str(getattr(event, "choices", None) or getattr(event, "delta", "")).count("abc "):
            emit(lane=self._call["lane"], text=tokens)
            self._chunks += 1
        if self._call["leave_at"] == self._chunks:
            self.outcome = "left"
            return True
        final = event.usage if self._call["api"] == "chat" else event.type in ("message_stop", "response.completed")
        return bool(final) and self._call["leave_at"] == "usage"


@contextmanager
def reading(call: Json) -> Iterator[Reader]:
    reader = Reader(call)
    try:
        with ratequeue.options(lane=call["lane"], metadata={"tenant": call["tenant"]}):
            yield reader
    except (KeyboardInterrupt, asyncio.CancelledError):
        reader.outcome = "cancelled"
    except Exception as error:
        reader.outcome = f"error: {error!r}"[:200]
    emit(lane=call["lane"], outcome=reader.outcome)


def drop(*objects: Any) -> None:
    """Leaves the objects in a reference cycle, so that the collector finalizes them at an arbitrary point."""
    cycle: list[Any] = [objects]
    cycle.append(cycle)


def start_collector() -> None:
    def collect() -> None:
        while True:
            gc.collect()
            time.sleep(2)

    gc.freeze()
    gc.set_threshold(200, 3, 3)
    threading.Thread(target=collect, daemon=True).start()


def send_blocking(sdks: Sdks, call: Json) -> None:
    with reading(call) as reader:
        response = sdks.create(call)
        if not call["body"]["stream"]:
            return
        events = iter(response)
        try:
            any(map(reader.leaves_at, events))
        finally:
            if call["close"]:
                response.close()
            drop(response, events)


def run_blocking(url: str, nodes: str) -> None:
    """Runs each call in a thread. Only Ctrl-C cancels a blocking call, so a cancellable one gets the main thread."""
    sdks = Sdks(url, ratequeue.Client(nodes), openai.OpenAI, anthropic.Anthropic)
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

    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=read_commands, daemon=True).start()
    start_collector()
    emit(ready=True)
    while True:
        send_blocking(sdks, cancellable.get())


async def send_async(sdks: Sdks, call: Json) -> None:
    with reading(call) as reader:
        response = await sdks.create(call)
        if not call["body"]["stream"]:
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


async def run_async(url: str, nodes: str) -> None:
    sdks = Sdks(url, ratequeue.aio.AsyncClient(nodes), openai.AsyncOpenAI, anthropic.AsyncAnthropic)
    commands = asyncio.StreamReader(limit=2**24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    tasks = {}
    start_collector()
    emit(ready=True)
    async for line in commands:
        command = json.loads(line)
        for call in command.get("start", ()):
            tasks[call["lane"]] = asyncio.create_task(send_async(sdks, call))
        # A task that is cancelled before its first step would emit no outcome.
        await asyncio.sleep(0)
        for lane in command.get("cancel", ()):
            tasks[lane].cancel()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, OPEN_FILES))
    ratequeue.exit_on_signals()
    if sys.argv[1] == "blocking":
        run_blocking(*sys.argv[2:])
    else:
        asyncio.run(run_async(*sys.argv[2:]))
