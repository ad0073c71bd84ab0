"""Automatic batching for asyncio.

A program that starts a thousand tasks makes a thousand acquires in one iteration of its event loop. They are sent as a few
batch requests at the end of that iteration. No request waits for others to arrive, and a lone request is sent as it is.
"""

from __future__ import annotations

import asyncio
import functools
import time
from collections.abc import Awaitable, Iterator
from dataclasses import replace
from typing import Callable, Optional

from .._core import responses
from .._core.effects import Reply, Send
from .._core.log import log
from .._core.retry import RESPONSE_TIME_MIN
from .._core.wire import BatchItem, NoResponse, Request, Response

ITEMS_MAX = 256
BYTES_MAX = 60_000
"""Size of the items in a batch. The server accepts a body of 64 KiB."""
TIMEOUT_SLACK = 0.1
"""Extra seconds that an item waits, so that it gets the batch's own error instead of a timeout."""
DISABLED_FOR = 600.0
"""Seconds before an unsupported batch route is tried again, in case the node was upgraded."""

BatchKey = tuple[str, str, Optional[str]]
"""Node, batch route and subject. Items with one subject go to one Raft group, so none waits for a slower group."""
Batch = asyncio.Task[Optional[list[Reply]]]
"""A batch in flight. Its result is None if its items must be sent separately."""
Assignment = Optional[tuple[Batch, int]]
"""The batch that contains a request and its index there, or None if the request is sent alone."""
Pending = tuple[Send, "asyncio.Future[Assignment]"]


class Batcher:
    """Sends the requests of one event loop through ``exchange``, batched where possible."""

    def __init__(
        self, exchange: Callable[[Send], Awaitable[Reply]], disabled_until: dict[tuple[str, str], float]
    ) -> None:
        self._exchange = exchange
        self._disabled_until = disabled_until
        self._pending: dict[BatchKey, list[Pending]] = {}
        self._in_flight: dict[tuple[str, str], Batch] = {}
        """Batches without a response yet, by node and by the text of each item."""

    async def send(self, send: Send) -> Reply:
        item, began = send.request.item, time.monotonic()
        if item is None or began < self._disabled_until.get((send.url, item.path), began):
            return await self._exchange(send)

        earlier = self._in_flight.get((send.url, item.text))
        if earlier is not None:
            # The acquire was cancelled and is being abandoned. If this overtook the batch, it would find no lease.
            await asyncio.wait({earlier}, timeout=send.timeout)

        assignment = await self._enqueue(send, item)
        if assignment is None:
            return await self._exchange(send)
        batch, index = assignment
        # Other items may have a longer timeout than this one.
        done, _ = await asyncio.wait({batch}, timeout=send.timeout + TIMEOUT_SLACK)
        if not done or batch.cancelled():
            return NoResponse(send.url, "the batch timed out or was cancelled", unsent=False, timed_out=not done)
        replies = batch.result()
        if replies is not None:
            return replies[index]
        left = send.timeout - (time.monotonic() - began)
        return await self._exchange(replace(send, timeout=max(left, RESPONSE_TIME_MIN)))

    def _enqueue(self, send: Send, item: BatchItem) -> asyncio.Future[Assignment]:
        loop = asyncio.get_running_loop()
        key = (send.url, item.path, send.request.subject)
        if key not in self._pending:
            self._pending[key] = []
            loop.call_soon(self._flush, key)
        assigned: asyncio.Future[Assignment] = loop.create_future()
        self._pending[key].append((send, assigned))
        return assigned

    def _flush(self, key: BatchKey) -> None:
        """Sends the requests of the last loop iteration, except those that were cancelled."""
        for chunk in _chunks([pending for pending in self._pending.pop(key) if not pending[1].done()]):
            if len(chunk) == 1:
                chunk[0][1].set_result(None)
                continue
            sends = [send for send, _ in chunk]
            batch = asyncio.get_running_loop().create_task(self._send_batch(key, sends))
            for index, (_, assigned) in enumerate(chunk):
                assigned.set_result((batch, index))

            items = [(send.url, _text(send)) for send in sends]
            self._in_flight.update(dict.fromkeys(items, batch))
            batch.add_done_callback(functools.partial(self._completed, items))

    def _completed(self, items: list[tuple[str, str]], batch: Batch) -> None:
        for item in items:
            if self._in_flight.get(item) is batch:
                del self._in_flight[item]

    async def _send_batch(self, key: BatchKey, sends: list[Send]) -> Optional[list[Reply]]:
        url, path, _ = key
        request = Request("POST", path, f'{{"items":[{",".join(map(_text, sends))}]}}'.encode())
        reply = await self._exchange(Send(url, request, max(send.timeout for send in sends)))
        replies = split(reply, len(sends))
        if replies is None and isinstance(reply, Response) and _route_is_missing(reply):
            log.debug("%s does not support %s (status %d); sending single requests", url, path, reply.status)
            self._disabled_until[url, path] = time.monotonic() + DISABLED_FOR
        return replies


def _text(send: Send) -> str:
    assert send.request.item is not None
    return send.request.item.text


def _chunks(pending: list[Pending]) -> Iterator[list[Pending]]:
    """Splits requests into batches that the server accepts."""
    chunk: list[Pending] = []
    size = 0
    for send, assigned in pending:
        more = len(_text(send)) + 1
        if chunk and (len(chunk) == ITEMS_MAX or size + more > BYTES_MAX):
            yield chunk
            chunk, size = [], 0
        chunk.append((send, assigned))
        size += more
    if chunk:
        yield chunk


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
    """Returns True for the response of an older node, or of a gateway that allows only certain paths."""
    return response.status in (404, 405, 501) or (response.status != 401 and not responses.is_problem(response))
