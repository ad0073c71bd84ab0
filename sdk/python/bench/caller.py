"""The Python worker of ``scripts/bench/callers.py``, which describes the protocol."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import sys
import threading
import time
from collections.abc import Awaitable
from typing import Any, Callable
from urllib.parse import urlsplit

import ratequeue
from ratequeue.aio import AsyncClient

LOAD = 2000
INTERVAL = 0.005
PEER_QUOTA = "1000000000000/minute"

Entered = Callable[[bool], None]
"""Called when the application could start its work, with True for a fast grant."""


class Turn:
    """The measurements of one series of calls."""

    def __init__(self) -> None:
        self._latencies: list[float] = []
        self._whole_calls: list[float] = []
        self._fast = 0
        self._cpu = time.process_time()
        self._began = 0.0

    def begin(self) -> Entered:
        self._began = time.perf_counter()
        return self._entered

    def _entered(self, is_fast: bool) -> None:
        self._latencies.append(time.perf_counter() - self._began)
        self._fast += is_fast

    def end(self) -> float:
        """Ends a call, and returns the pause before the next."""
        self._whole_calls.append(time.perf_counter() - self._began)
        return max(self._began + INTERVAL - time.perf_counter(), 0.001)

    def report(self) -> None:
        cpu = time.process_time() - self._cpu
        times = {"latencies": self._latencies, "whole_calls": self._whole_calls}
        print(json.dumps({**times, "fast": self._fast, "cpu": cpu}), flush=True)


async def async_call(kind: str, url: str, resource: str) -> Callable[[Entered], Awaitable[None]]:
    if kind == "asyncio":
        client = AsyncClient(url.split(","))

        async def acquire(entered: Entered) -> None:
            async with client.acquire(resource, load=LOAD) as lease:
                entered(lease.fast)

        return acquire
    if kind == "limits-asyncio":
        import limits.aio

        storage = limits.aio.storage.RedisStorage(f"async+{url}", implementation="redispy")
        limiter, quota = limits.aio.strategies.FixedWindowRateLimiter(storage), limits.parse(PEER_QUOTA)

        async def hit(entered: Entered) -> None:
            assert await limiter.hit(quota, resource, cost=LOAD)
            entered(False)

        return hit

    address = urlsplit(url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    body = json.dumps({"load": LOAD})
    head = f"POST /v1/resources/{resource}/acquire HTTP/1.1\r\nhost: {address.netloc}\r\n"
    head += f"content-type: application/json\r\ncontent-length: {len(body)}\r\n"

    async def post(entered: Entered) -> None:
        writer.write(f"{head}idempotency-key: {secrets.token_hex(16)}\r\n\r\n{body}".encode())
        headers = await reader.readuntil(b"\r\n\r\n")
        length = int(headers.partition(b"content-length:")[2].partition(b"\r\n")[0])
        lease = json.loads(await reader.readexactly(length))
        assert lease.get("state") == "held", lease
        entered(lease.get("fast", False))

    return post


def blocking_call(kind: str, url: str, resource: str) -> Callable[[Entered], None]:
    if kind == "blocking":
        client = ratequeue.Client(url.split(","))

        def acquire(entered: Entered) -> None:
            with client.acquire(resource, load=LOAD) as lease:
                entered(lease.fast)

        return acquire
    import limits

    limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.RedisStorage(url))
    quota = limits.parse(PEER_QUOTA)

    def hit(entered: Entered) -> None:
        assert limiter.hit(quota, resource, cost=LOAD)
        entered(False)

    return hit


async def measure_async(kind: str, url: str, resource: str) -> None:
    call = await async_call(kind, url, resource)
    while line := await asyncio.to_thread(sys.stdin.readline):
        turn = Turn()
        for _ in range(int(line)):
            await call(turn.begin())
            await asyncio.sleep(turn.end())
        turn.report()


def measure_blocking(kind: str, url: str, resource: str) -> None:
    call = blocking_call(kind, url, resource)
    for line in sys.stdin:
        turn = Turn()
        for _ in range(int(line)):
            call(turn.begin())
            time.sleep(turn.end())
        turn.report()


def backlog(kind: str, url: str, resource: str) -> None:
    outcomes: list[str] = []

    def failed(error: Exception) -> None:
        if "errors" not in outcomes:
            print(repr(error), file=sys.stderr)
        outcomes.append("errors")

    async def wait_async(client: AsyncClient) -> None:
        try:
            async with client.acquire(resource) as lease:
                outcomes.append("degraded" if lease.degraded else "granted")
        except Exception as error:
            failed(error)

    def wait(client: ratequeue.Client) -> None:
        try:
            with client.acquire(resource) as lease:
                outcomes.append("degraded" if lease.degraded else "granted")
        except Exception as error:
            failed(error)

    async def gather(waiters: int) -> None:
        client = AsyncClient(url, on_unavailable="allow")
        await asyncio.gather(*(wait_async(client) for _ in range(waiters)))

    waiters = int(sys.stdin.readline())
    if kind == "backlog-asyncio":
        threading.Thread(target=asyncio.run, args=(gather(waiters),)).start()
    else:
        client = ratequeue.Client(url, on_unavailable="allow")
        for _ in range(waiters):
            # Before Python 3.13, starting any other thread scans all running ones while it holds the interpreter lock.
            threading.Thread(target=wait, args=(client,), daemon=True).start()
    while True:
        counts: dict[str, Any] = {name: outcomes.count(name) for name in ("granted", "degraded", "errors")}
        print(json.dumps({**counts, "cpu": time.process_time(), "time": time.monotonic()}), flush=True)
        if not sys.stdin.readline():
            # Without waiting for the waiters.
            os._exit(0)


def main() -> None:
    kind, url, resource = sys.argv[1:]
    if kind.startswith("backlog"):
        backlog(kind, url, resource)
    elif kind.endswith("blocking"):
        measure_blocking(kind, url, resource)
    else:
        asyncio.run(measure_async(kind, url, resource))


if __name__ == "__main__":
    main()
