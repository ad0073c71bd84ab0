"""Calls that begin at the same time go to their node as one.

A program that starts a thousand tasks makes a thousand acquires in one turn of its event loop. As many requests need as many
connections, and take most of the time on both sides. Nothing waits for others to come: what has begun goes out at the end of the
turn, and what is alone by then goes alone.
"""

from __future__ import annotations

import asyncio
import functools
import json
from collections.abc import Awaitable, Iterator
from typing import Callable, Optional

from .._core.retry import Reply, Send
from .._core.wire import BatchItem, NoResponse, Request, Response

ITEMS_MAX = 256
"""Calls that a node takes in one."""
BYTES_MAX = 60_000
"""Length of these calls; the body of a request has at most 64 KiB."""

LATE = 0.1
"""Seconds beyond its own time after which a call is late. So what the request itself comes to is heard first."""

Alike = tuple[str, str, Optional[str]]
"""Node, path and subject: with one subject they are decided in one place, so that none waits for a slower one."""
Shared = Optional[tuple["asyncio.Task[list[Reply]]", int]]
"""The request that has a call in it, and its place there; None when the call is to go alone."""
Begun = tuple[Send, "asyncio.Future[Shared]"]


class Batcher:
    """Sends the calls of one event loop; ``exchange`` makes one request."""

    def __init__(self, exchange: Callable[[Send], Awaitable[Reply]]) -> None:
        self._exchange = exchange
        self._begun: dict[Alike, list[Begun]] = {}
        self._under_way: dict[tuple[str, str], asyncio.Task[list[Reply]]] = {}
        """Requests that are not answered yet, by node and by each call in them."""

    async def send(self, send: Send) -> Reply:
        item = send.call.item
        if item is None:
            return await self._exchange(send)

        before = self._under_way.get((send.url, item.text))
        if before is not None:
            # Its caller was cancelled, and gives it up now. Decided first, that would find nothing to give up.
            await asyncio.wait({before}, timeout=send.timeout)

        shared = await self._end_of_turn(send, item)
        if shared is None:
            return await self._exchange(send)
        request, place = shared
        # Others in it may have more time than this call.
        done, _ = await asyncio.wait({request}, timeout=send.timeout + LATE)
        if not done or request.cancelled():
            return NoResponse(send.url, "it took too long, or was broken off", unsent=False, late=not done)
        return request.result()[place]

    def _end_of_turn(self, send: Send, item: BatchItem) -> asyncio.Future[Shared]:
        loop = asyncio.get_running_loop()
        alike = (send.url, item.path, send.call.subject)
        if alike not in self._begun:
            self._begun[alike] = []
            loop.call_soon(self._go, alike)
        end_of_turn: asyncio.Future[Shared] = loop.create_future()
        self._begun[alike].append((send, end_of_turn))
        return end_of_turn

    def _go(self, alike: Alike) -> None:
        """Sends what has begun in the turn of the loop that is over, but for what was cancelled in it."""
        for part in _parts([begun for begun in self._begun.pop(alike) if not begun[1].done()]):
            if len(part) == 1:
                part[0][1].set_result(None)
                continue
            sends = [send for send, _ in part]
            request = asyncio.get_running_loop().create_task(self._request(alike, sends))
            for place, (_, end_of_turn) in enumerate(part):
                end_of_turn.set_result((request, place))

            calls = [(send.url, send.call.item.text) for send in sends if send.call.item is not None]
            self._under_way.update(dict.fromkeys(calls, request))
            request.add_done_callback(functools.partial(self._answered, calls))

    def _answered(self, calls: list[tuple[str, str]], request: asyncio.Task[list[Reply]]) -> None:
        for call in calls:
            if self._under_way.get(call) is request:
                del self._under_way[call]

    async def _request(self, alike: Alike, sends: list[Send]) -> list[Reply]:
        """Sends several calls as one request; returns the reply to each."""
        url, path, _ = alike
        items = ",".join(send.call.item.text for send in sends if send.call.item is not None)
        call = Request("POST", path, f'{{"items":[{items}]}}'.encode())
        reply = await self._exchange(Send(url, call, max(send.timeout for send in sends)))
        return _split(reply, len(sends))


def _parts(begun: list[Begun]) -> Iterator[list[Begun]]:
    """Splits calls into those of one request each."""
    part: list[Begun] = []
    length = 0
    for send, end_of_turn in begun:
        assert send.call.item is not None
        more = len(send.call.item.text) + 1
        if part and (len(part) == ITEMS_MAX or length + more > BYTES_MAX):
            yield part
            part, length = [], 0
        part.append((send, end_of_turn))
        length += more
    if part:
        yield part


def _split(reply: Reply, count: int) -> list[Reply]:
    """Returns the replies to the calls of a request. What is no answer to a batch is the answer to each of them."""
    if not isinstance(reply, Response) or reply.status != 200:
        return [reply] * count
    try:
        items = [(item["status"], json.dumps(item).encode()) for item in json.loads(reply.content)["items"]]
    except (ValueError, KeyError, TypeError):
        items = []
    if len(items) != count:
        return [reply] * count
    return [Response(reply.url, status, reply.headers, content, reply.sent) for status, content in items]
