"""The Python worker of ``scripts/bench/sdk_calls.py``. ``scripts/bench/sdk_rig.py`` describes the protocol.

The benchmark also times this program's start, so each setup imports only what it uses.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from functools import cache, lru_cache
from typing import Any

RESOURCE = "paid/{model}"

mode, setup, url = sys.argv[1:]
released = 0


def cost(model: object, usage: Mapping[str, int], details: object) -> str:
    return f"{(usage['input'] + usage['output']) / 1e6:.6f}"


def on_release(request: object) -> None:
    global released
    released += 1


def choose(request: object, model: str | None) -> str | None:
    return RESOURCE if model else None


def connect(api: str, base_url: str) -> Any:
    options = {"api_key": "bench", "max_retries": 0}
    if api == "anthropic":
        import anthropic

        return (anthropic.AsyncAnthropic if mode == "asyncio" else anthropic.Anthropic)(base_url=base_url, **options)
    import openai

    return (openai.AsyncOpenAI if mode == "asyncio" else openai.OpenAI)(base_url=f"{base_url}/v1", **options)


@cache
def method(api: str) -> Any:
    """Returns the SDK's ``create``."""
    sdk = connect(api, url)
    if setup == "wrap":
        import ratequeue

        sdk = ratequeue.wrap(sdk, RESOURCE)
    elif setup.startswith("pool-"):
        import ratequeue

        members = range(int(setup.removeprefix("pool-")))
        sdk = ratequeue.wrap_pool({f"{RESOURCE}/{n}": sdk.with_options(base_url=f"{url}/{n}/v1") for n in members})
    return (
        sdk.messages if api == "anthropic" else sdk.embeddings if api == "embeddings" else sdk.chat.completions
    ).create


def install() -> None:
    if setup in ("alone", "wrap") or setup.startswith("pool-"):
        return
    if setup == "client-before-install":
        method("openai")
    import ratequeue

    ratequeue.install(
        {url: choose if setup == "resource-function" else RESOURCE},
        cost=cost if setup == "cost" else None,
        on_release=on_release if setup == "on-release" else None,
    )


@lru_cache(maxsize=1)
def read(path: str) -> Any:
    with open(path, "rb") as file:
        return json.load(file)


def report() -> None:
    print(json.dumps({"released": released}), flush=True)


def run_blocking() -> None:
    for job in map(json.loads, sys.stdin):
        request = read(job["request"])
        for _ in range(job["calls"]):
            response = method(job["api"])(**request)
            if request.get("stream"):
                for _ in response:
                    pass
        report()


def run_asyncio() -> None:
    import asyncio

    async def run() -> None:
        while line := await asyncio.to_thread(sys.stdin.readline):
            job = json.loads(line)
            request = read(job["request"])
            for _ in range(job["calls"]):
                response = await method(job["api"])(**request)
                if request.get("stream"):
                    async for _ in response:
                        pass
            report()

    asyncio.run(run())


if __name__ == "__main__":
    install()
    (run_asyncio if mode == "asyncio" else run_blocking)()
