"""The commands of the driver, as calls of the package's public API."""

import asyncio
import base64
import os
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

import ratequeue
import ratequeue.aio
from deployments import Pool
from libraries import Http
from messages import Json, argument, emit, error_fields, keywords, lease_fields
from runtimes import Asyncio, Blocking, items, settled

_METHODS = {"resources.stats": "stats", "resources.leases": "leases"}
"""The methods whose names differ from TypeScript's."""
_NO_REPLY = object()
_VARIABLES = set(os.environ)


@dataclass
class Block:
    """The `with` block of a lease, which runs until the driver leaves it."""

    lease: Any
    leaving: Future[None] = field(default_factory=Future)
    left: Future[None] = field(default_factory=Future)


class Commands:
    def __init__(self, runtime: Blocking | Asyncio) -> None:
        self._runtime = runtime
        self._objects: dict[int, Any] = {}

    async def run(self, command: Json) -> None:
        try:
            enclosing = command.get("enclosing")
            with nullcontext() if enclosing is None else ratequeue.options(**keywords(enclosing)):
                result = await getattr(self, command["op"])(command, self._objects.get(command.get("on", 0)))
        except (Exception, KeyboardInterrupt, asyncio.CancelledError) as error:
            emit(id=command["id"], error=error_fields(error))
        else:
            if result is not _NO_REPLY:
                emit(id=command["id"], result=result)

    async def connect(self, command: Json, _: None) -> None:
        kind = ratequeue.aio.AsyncClient if self._runtime.is_async else ratequeue.Client
        self._objects[command["id"]] = kind(**keywords(command["options"]))

    async def acquire(self, command: Json, client: Any) -> object:
        method, block = client.try_acquire if command.get("try") else client.acquire, None
        try:
            async with self._runtime.enter(method(command["resource"], **keywords(command["options"]))) as lease:
                if lease is None:
                    return None
                self._runtime.contexts[command["id"]] = copy_context()
                block = self._objects[command["id"]] = Block(lease)
                emit(id=command["id"], result=lease_fields(lease))
                await self._runtime.wait(block.leaving)
        except BaseException as error:
            if block is None:
                raise
            block.left.set_exception(error)
        else:
            block.left.set_result(None)
        return _NO_REPLY

    async def read(self, _: Json, block: Block) -> Json:
        return lease_fields(block.lease)

    async def leave(self, command: Json, block: Block) -> None:
        if command.get("raises"):
            block.leaving.set_exception(RuntimeError("the work has failed"))
        elif not block.leaving.done():
            block.leaving.set_result(None)
        await self._runtime.wait(block.left)

    async def call(self, command: Json, target: Any) -> Any:
        name: str = _METHODS.get(command["method"]) or command["method"]
        if isinstance(target, Block):
            target = target.lease
        elif name == "flush":
            target = ratequeue.aio if self._runtime.is_async else ratequeue
        elif name == "close" and self._runtime.is_async:
            name = "aclose"
        args = list(map(argument, command["args"]))
        result = await settled(attrgetter(name)(target)(*args, **keywords(command["options"])))
        if command.get("first"):
            return await anext(result) if self._runtime.is_async else next(result)
        return [item async for item in items(result)] if isinstance(result, Iterator | AsyncIterator) else result

    async def limit(self, command: Json, client: Any) -> None:
        http = self._objects[command["id"]] = Http(command["library"])
        if client:
            resource, options = argument(command["resource"]), keywords(command["options"])
            if command["install"]:
                ratequeue.install({command["install"]: resource}, client=client, **options)
            else:
                http.client = ratequeue.wrap(http.client, resource, client=client, **options)

    async def install(self, command: Json, client: Any) -> None:
        http = self._objects[command["id"]] = Http(command["library"])
        http.installation = ratequeue.install(command["table"], client=client, **keywords(command["options"]))

    async def uninstall(self, _: Json, http: Http) -> None:
        http.installation.uninstall()

    async def send(self, command: Json, http: Http) -> Json:
        response = self._objects[command["id"]] = await http.send(command)
        return response.head

    async def receive(self, command: Json, response: Any) -> str:
        body = await response.read(command["until"])
        return base64.b64encode(body).decode() if command["keeps"] else ""

    async def discard(self, _: Json, response: Any) -> None:
        await response.close()

    async def pool(self, command: Json, client: Any) -> None:
        self._objects[command["id"]] = Pool(command, client, self._runtime.is_async)

    async def request(self, command: Json, pool: Pool) -> Json:
        return await pool.request(command)

    async def cancel(self, command: Json, _: Any) -> None:
        self._runtime.cancel(command["on"])

    async def setenv(self, command: Json, _: None) -> None:
        os.environ.update(command["variables"])

    async def reset(self, command: Json, _: None) -> None:
        import process_state  # It imports pytest, which a fresh worker does not need.

        self._runtime.contexts.clear()
        while self._objects:
            _id, target = self._objects.popitem()
            with suppress(ratequeue.RateQueueError, KeyboardInterrupt, asyncio.CancelledError):
                if not isinstance(target, Block):
                    await settled(target.aclose() if hasattr(target, "aclose") else target.close())
                elif not target.left.done():
                    await self.leave(command, target)
        process_state.reset()
        for name in os.environ.keys() - _VARIABLES:
            del os.environ[name]
