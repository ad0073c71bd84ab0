"""Runs a request in one of the ways in which a program names its tenant. Three of them lose the tenant."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

import httpx
import ratequeue
from instructions import Json


def options(call: Json) -> Any:
    return ratequeue.options(lane=call["lane"], metadata=call["metadata"])


@contextmanager
def blocks(call: Json) -> Iterator[None]:
    with ExitStack() as stack:
        if call["naming"] in ("options", "nested", "thread pool"):
            stack.enter_context(options(call))
        if call["naming"] == "nested":
            stack.enter_context(ratequeue.options(metadata={"feature": "search"}))
        if call["naming"] == "unentered":
            options(call)
        yield


async def serve(call: Json, endpoint: Callable[[], Any]) -> None:
    """Calls an endpoint of FastAPI, which runs a blocking dependency in another thread."""
    import fastapi

    def tenant() -> Iterator[None]:
        with options(call):
            yield

    app = fastapi.FastAPI(dependencies=[fastapi.Depends(tenant)])
    app.get("/", response_model=None)(endpoint)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), trust_env=False) as http:
        (await http.get("http://127.0.0.1/")).raise_for_status()


def run(call: Json, send: Callable[[], None]) -> None:
    with blocks(call):
        match call["naming"]:
            case "decorator":
                options(call)(send)()
            case "thread pool":
                with ThreadPoolExecutor() as pool:
                    pool.submit(send).result()
            case "dependency":
                asyncio.run(serve(call, send))
            case _:
                send()


async def run_async(call: Json, send: Callable[[], Awaitable[None]]) -> None:
    async def handler() -> None:
        await send()

    loop = asyncio.get_running_loop()
    with blocks(call):
        match call["naming"]:
            case "decorator":
                await options(call)(handler)()
            case "thread pool":
                await loop.run_in_executor(None, lambda: asyncio.run_coroutine_threadsafe(handler(), loop).result())
            case "dependency":
                await serve(call, handler)
            case _:
                await send()
