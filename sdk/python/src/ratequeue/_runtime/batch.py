"""Automatic batching for asyncio.

A program that starts a thousand tasks makes a thousand acquires in one iteration of its event loop. They are sent as a few
batch requests at the end of that iteration. No request waits for others to arrive, and a lone request is sent as it is.
While requests keep coming one at a time, they do not even wait for the end of the iteration.

A larger burst is sent in turns, so that the node never has more work from it than it can finish within a timeout.
"""

from __future__ import annotations

import asyncio
import functools
import math
import time
from collections import deque
from collections.abc import Awaitable
from typing import Any, Callable, Optional

from .._core import responses, wire
from .._core.backlog import DISABLED_FOR
from .._core.effects import Reply, Send
from .._core.log import log
from .._core.wire import NoResponse, Response
from . import transport
from .runner import is_overdue

IN_FLIGHT_MAX = 4 * wire.BATCH_ITEMS_MAX
"""Items of one queue whose batches have no response yet."""
LONE_MIN = 8
"""Lone requests in a row after which the next is sent at once, although a batch may follow it."""

BatchKey = tuple[str, str, Optional[str], int]
"""Node, batch route, subject and the magnitude of the timeout. Items with one subject go to one Raft group, so none waits
for a slower group."""
Batch = asyncio.Task[Optional[list[Reply]]]
"""A batch in flight. Its result is None if its items must be sent separately."""
Pending = tuple[Send, "asyncio.Future[Reply]"]
"""A request and its reply, which is None if it must be sent alone."""


class _Queue:
    def __init__(self) -> None:
        self.pending: deque[Pending] = deque()
        self.in_flight = 0
        self.will_flush = False


class Batcher:
    """Sends the requests of one event loop through ``exchange``, batched where possible."""

    def __init__(
        self, exchange: Callable[[Send], Awaitable[Reply]], disabled_until: dict[tuple[str, str], float]
    ) -> None:
        self._exchange = exchange
        self._disabled_until = disabled_until
        self._queues: dict[BatchKey, _Queue] = {}
        self._in_flight: dict[tuple[str, str], Batch] = {}
        """Batches without a response yet, by node and by the text of each item."""
        self._lone_in_a_row = 0
        self._singles: set[BatchKey] = set()
        """The keys of the requests in flight that did not wait for a flush."""

    async def send(self, send: Send) -> Reply:
        item = send.request.item
        if item is None or self._is_disabled(send.url, item.path):
            return await self._exchange(send)

        earlier = self._in_flight.get((send.url, item.text)) if self._in_flight else None
        if earlier is not None:
            # The acquire was cancelled and is being abandoned. If this overtook the batch, it would find no lease.
            await asyncio.wait({earlier}, timeout=send.timeout)
        if send.request.is_cleanup:
            return await self._exchange(send)

        key = (send.url, item.path, send.request.subject, math.frexp(send.timeout)[1])
        if self._lone_in_a_row >= LONE_MIN and key not in self._singles and key not in self._queues:
            self._singles.add(key)
            try:
                return await self._exchange(send)
            finally:
                self._singles.discard(key)

        queue = self._queues.get(key) or self._queues.setdefault(key, _Queue())
        result: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        queue.pending.append((send, result))
        if queue.in_flight + len(queue.pending) > IN_FLIGHT_MAX:
            when_overdue(send, result, functools.partial(self._drop, send, result))
        if not queue.will_flush:
            # The first request of an iteration flushes the queue itself, so a lone one is delayed by only one iteration.
            queue.will_flush = True
            try:
                await asyncio.sleep(0)
            except asyncio.CancelledError:
                result.cancel()
                raise
            finally:
                queue.will_flush = False
                self._flush(key, queue)
        return await result or await self._exchange(send)

    def _drop(self, send: Send, result: asyncio.Future[Reply]) -> None:
        if not result.done() and (send.url, _text(send)) not in self._in_flight:
            result.set_result(transport.all_busy(send))

    def _is_disabled(self, url: str, path: str) -> bool:
        return bool(self._disabled_until) and time.monotonic() < self._disabled_until.get((url, path), -math.inf)

    def _flush(self, key: BatchKey, queue: _Queue) -> None:
        """Sends pending requests while there is capacity, except those that were cancelled."""
        while queue.pending and queue.in_flight < IN_FLIGHT_MAX:
            chunk = _take_chunk(queue.pending)
            self._lone_in_a_row = self._lone_in_a_row + 1 if len(chunk) < 2 else 0
            if len(chunk) < 2 or self._is_disabled(*key[:2]):
                for _, result in chunk:
                    result.set_result(None)
                continue
            batch = chunk[0][1].get_loop().create_task(self._send_batch(key, [send for send, _ in chunk]))
            queue.in_flight += len(chunk)
            self._in_flight.update(((send.url, _text(send)), batch) for send, _ in chunk)
            batch.add_done_callback(functools.partial(self._completed, key, queue, chunk))
        if not (queue.pending or queue.in_flight or queue.will_flush):
            del self._queues[key]

    def _completed(self, key: BatchKey, queue: _Queue, chunk: list[Pending], batch: Batch) -> None:
        queue.in_flight -= len(chunk)
        replies: Optional[list[Reply]] = None
        if batch.cancelled():
            replies = [NoResponse(key[0], "the batch was cancelled", unsent=False)] * len(chunk)
        elif batch.exception() is None:
            # Otherwise each item is sent alone, and raises the exception in its own task.
            replies = batch.result()
        for index, (send, result) in enumerate(chunk):
            if self._in_flight.get((send.url, _text(send))) is batch:
                del self._in_flight[send.url, _text(send)]
            if not result.done():
                result.set_result(replies[index] if replies else None)

        if replies and isinstance(replies[0], NoResponse) and replies[0].timed_out:
            # The others move on to the next node now, instead of waiting for one timeout after another.
            while queue.pending:
                send, result = queue.pending.popleft()
                if not result.done():
                    result.set_result(transport.all_busy(send))
        self._flush(key, queue)

    async def _send_batch(self, key: BatchKey, sends: list[Send]) -> Optional[list[Reply]]:
        url, path, subject, _ = key
        request = wire.batch(path, subject, [_text(send) for send in sends])
        call = min((send.call for send in sends if send.call is not None), key=lambda call: call.ends, default=None)
        reply = await self._exchange(Send(url, request, min(send.timeout for send in sends), call))
        replies = split(reply, len(sends))
        if replies is None and isinstance(reply, Response) and _route_is_missing(reply):
            log.debug("%s does not support %s (status %d); sending single requests", url, path, reply.status)
            self._disabled_until[url, path] = time.monotonic() + DISABLED_FOR
        return replies


def when_overdue(send: Send, waiting: asyncio.Future[Any], drop: Callable[[], object]) -> None:
    """Calls ``drop`` if an acquire becomes overdue while it waits inside the client."""
    if (call := send.call) is not None:
        timer = waiting.get_loop().call_later(call.overdue_in(), lambda: call.has_met_overload and drop())
        waiting.add_done_callback(lambda _: timer.cancel())


def _text(send: Send) -> str:
    assert send.request.item is not None
    return send.request.item.text


def _take_chunk(pending: deque[Pending]) -> list[Pending]:
    """Removes and returns the first requests that fit one batch."""
    chunk: list[Pending] = []
    size = 0
    while pending and len(chunk) < wire.BATCH_ITEMS_MAX:
        send, result = pending[0]
        if not result.done() and is_overdue(send):
            result.set_result(transport.all_busy(send))
        if not result.done():
            size += len(_text(send)) + 1
            if chunk and size > wire.BATCH_BYTES_MAX:
                break
            chunk.append(pending[0])
        pending.popleft()
    return chunk


def split(reply: Reply, count: int) -> Optional[list[Reply]]:
    """Returns the reply to each item, or None if the items must be sent separately.

    A transient failure applies to every item. Any other failure may be specific to batches or to one item. Sending the items
    again is safe, because all of them are idempotent.
    """
    if not isinstance(reply, Response) or reply.status in (408, 429) or (reply.status >= 500 and reply.status != 501):
        return [reply] * count
    items = responses.batch_items(reply, count)
    return None if items is None else list(items)


def _route_is_missing(response: Response) -> bool:
    """Returns True for the response of a gateway that allows only certain paths."""
    return response.status in (404, 405, 501) or (response.status != 401 and not responses.is_problem(response))
