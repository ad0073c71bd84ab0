"""Plays a plan through proxies, as both their client and their upstream. A forwarded request holds a lease."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import re
import time
from collections import Counter, defaultdict

from .protocol import Call, Plan, Result, read_plan
from .replay import play_in_tasks

# The proxy retries for 20 s even if it does not queue, so its client needs a timeout: the wait plus this.
_TIMEOUT_S = 5
_COMPLETION = json.dumps({"choices": [], "usage": {"prompt_tokens": 1, "completion_tokens": 1}})
_DEGRADED = re.compile(r'^ratequeue_proxy_forwarded_total\{lease="degraded"\} (\d+)', re.MULTILINE)

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def _message(head: str, body: str = "") -> bytes:
    return f"{head}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


async def _read_message(reader: asyncio.StreamReader) -> tuple[str, str]:
    """Reads the head and the body of one HTTP/1.1 message."""
    head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
    if length := re.search(r"content-length: (\d+)", head):
        return head, (await reader.readexactly(int(length[1]))).decode()
    return head, (await reader.readuntil(b"0\r\n\r\n")).decode() if "chunked" in head else ""


class Worker:
    def __init__(self) -> None:
        self._finished = asyncio.Event()
        self._ids = itertools.count()
        # Each request also has its proxy's number of degraded leases at its start.
        self._open: dict[str, tuple[Call, Result, asyncio.Timeout, int]] = {}
        self._idle: dict[str, list[Connection]] = defaultdict(list)
        self._degraded: Counter[str] = Counter()

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        upstream = await asyncio.start_server(self._serve, "127.0.0.1", 0, backlog=4096)
        url = f"http://127.0.0.1:{upstream.sockets[0].getsockname()[1]}"
        self._plan: Plan = read_plan(url, lambda: loop.call_soon_threadsafe(self._finished.set))
        await play_in_tasks(self._plan, self._make)

    def _now(self) -> float:
        return time.monotonic() - self._plan["zero"]

    def _proxy(self, call: Call) -> str:
        return self._plan["proxies"][f"{call['instance']}/{call['wait_s']}"]

    async def _make(self, call: Call) -> Result:
        name, result = str(next(self._ids)), Result(outcome="failed", sent=self._now())
        proxy = self._proxy(call)
        head = f"POST /v1/chat/completions HTTP/1.1\r\nHost: {proxy}\r\nRateQueue-Lane: {call['lane']}"
        body = json.dumps({"model": call["resource"], "messages": [], "max_tokens": 1, "user": name})
        try:
            async with asyncio.timeout(call["wait_s"] + _TIMEOUT_S) as timeout:
                self._open[name] = call, result, timeout, self._degraded[proxy]
                response, _ = await self._exchange(proxy, _message(head, body))
            if error := re.search(r"ratequeue-error: (\S+)", response):
                result["outcome"] = "rejected" if error[1] in ("limit-exceeded", "paused") else "failed"
                result["error"] = error[1]
        except (OSError, EOFError) as error:
            result["error"] = type(error).__name__
        del self._open[name]
        result.setdefault("received", self._now())
        return result

    async def _classify(self, proxy: str, result: Result, degraded_before: int) -> None:
        """Only a counter shows degraded leases, so each of its steps is assigned to the next forwarded request."""
        _, metrics = await self._exchange(proxy, _message(f"GET /_ratequeue/metrics HTTP/1.1\r\nHost: {proxy}"))
        counter = _DEGRADED.search(metrics)
        degraded = int(counter[1]) if counter else 0
        result["is_certain"] = degraded == degraded_before
        if degraded > self._degraded[proxy]:
            self._degraded[proxy] += 1
            result["outcome"] = "degraded"

    async def _exchange(self, proxy: str, request: bytes) -> tuple[str, str]:
        host, port = proxy.split(":")
        idle = self._idle[proxy]
        while idle and idle[-1][0].at_eof():
            idle.pop()[1].close()
        reader, writer = idle.pop() if idle else await asyncio.open_connection(host, port)
        try:
            writer.write(request)
            response = await _read_message(reader)
        except BaseException:
            writer.close()
            raise
        idle.append((reader, writer))
        return response

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            while True:
                _, body = await _read_message(reader)
                if (found := self._open.get(json.loads(body)["user"])) and not found[2].expired():
                    await self._hold(*found)
                writer.write(_message("HTTP/1.1 200 OK", _COMPLETION))

    async def _hold(self, call: Call, result: Result, timeout: asyncio.Timeout, degraded_before: int) -> None:
        timeout.reschedule(None)
        result.update({"outcome": "granted", "received": self._now()})
        if self._plan["outage"] == "allow":
            await self._classify(self._proxy(call), result, degraded_before)
        await (self._finished.wait() if call["hold_s"] is None else asyncio.sleep(call["hold_s"]))
        result["ended"] = self._now()


if __name__ == "__main__":
    asyncio.run(Worker().run())
